"""The host simulator's invariants, and its checks of logs, groups and answers to clients. Internal."""
