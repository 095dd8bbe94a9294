"""Compares pyraft with etcd/raft (go.etcd.io/raft/v3), which small Go programs drive.

This is one of pyraft's own tests. Users reach it only through `rafttest compare`.
"""
