"""The simulators that check pyraft itself, and take no code from a user.

Run these by `python -m tests.simulators.NAME`:

    service      keys, tables, locks and jobs
    deployment   replicas and their operator
    client       raftexample's Python client
    slow         hosts in which nothing fails, but disks, links and state machines are slow
    leases       an exhaustive search for a broken lease
    mixed        groups of pyraft and etcd/raft nodes

`corpus` and `invariants` belong to the simulators of the core and of hosts, which are in `rafttest`.
"""
