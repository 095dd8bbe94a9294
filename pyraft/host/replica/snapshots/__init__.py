"""When a group takes a snapshot, and how it loads its state. `pyraft.host.snapshots` manages the files."""
