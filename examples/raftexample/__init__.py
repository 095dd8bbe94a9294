"""A replicated key-value store, after etcd's raftexample: a state machine and an HTTP API on `pyraft.host`.

raftexample --help
"""
