"""The segments backend: one log for all groups of a node, in files that are written sequentially."""
