"""Durable logs, in which the groups of a host keep what Raft must not forget."""
