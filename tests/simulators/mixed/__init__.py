"""Runs Raft groups that mix pyraft and etcd/raft nodes, with seeded random faults.

This is `python -m tests.simulators.mixed`.

    peer          the common interface to a node of either library
    python_node   a pyraft node
    go_process    the Go program that runs the etcd/raft nodes, and its framing
    invariants    what must hold after each event, whichever library leads
    group         the nodes, their network, and the random events
    run           one seed: faults, then a fault-free phase that must yield a leader, a write, reads and equal states
    coverage      the events that must have occurred for a pass to be meaningful
"""
