"""Generates random traces, to compare pyraft with etcd/raft. One of pyraft's own tests, not for users."""
