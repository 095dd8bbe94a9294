"""One process of the store: its start, its port and its logs."""
