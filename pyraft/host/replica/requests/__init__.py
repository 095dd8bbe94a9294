"""The requests and reads that callers on this node wait for."""
