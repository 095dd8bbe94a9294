"""Internal helpers shared by the layers above the Raft core."""
