"""Tries every order of a few events in a small group of real nodes, and looks for a broken lease.

This is `python -m tests.simulators.leases`.

    starts   the states that a search begins from, each reached by a script
    group    three nodes, the messages between them, and every event that may come next
    clock    which node's clock may tick next: the assumption that leases rest on
    key      a canonical key for a state, with relative ticks and numbers, and independent of node order
    search   breadth first, checking the invariant in each state

The invariant: no node leads a later term while a leader may answer a read by lease (`pyraft.core.lease`, P3).
"""
