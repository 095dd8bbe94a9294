"""The state machine's replicated state, and the control of access to it."""
