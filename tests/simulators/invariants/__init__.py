"""What the names in the violations of `rafttest sim` and `rafttest sim-host` stand for, and the check of S22."""
