"""The simulators that check pyraft itself, and take no code from a user. Run each by `python -m tests.simulators.NAME`."""
