"""Runs groups that mix nodes of pyraft and etcd/raft, under faults from a seed.

This is `rafttest mixed`, one of pyraft's own tests, and not for users.

    peer          the calls and answers of a node of either library
    python_node   a pyraft node
    go_process    the Go program that runs the etcd/raft nodes, and its frames
    invariants    what must hold at each event, whichever library leads
    group         the nodes, their network, and the random events
    run           one seed: faults, then a quiet phase that must bring a leader, a write, reads and equal states
    coverage      the events that must have happened for a pass to mean anything
"""
