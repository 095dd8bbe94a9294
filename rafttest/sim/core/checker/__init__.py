"""The core simulator's invariants, the history that they are checked against, and its coverage points. Internal."""
