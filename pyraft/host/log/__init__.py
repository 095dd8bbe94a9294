"""Durable log stores, which hold the persistent Raft state of a host's groups."""
