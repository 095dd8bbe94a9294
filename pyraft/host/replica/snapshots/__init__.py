"""When a group makes a snapshot, and how it loads its state from one. The files are `pyraft.host.snapshots`."""
