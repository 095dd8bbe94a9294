"""The state machine: its replicated state, and who may use it when."""
