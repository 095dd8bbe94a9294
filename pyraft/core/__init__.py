"""The core: Raft without I/O, clock or threads. Programs import its public names from `pyraft`.

    rules/       what a node does at each message and tick
    tracker/     a leader's view of its followers
    confchange/  the arithmetic of membership changes

Nothing here imports another part of `pyraft`, or anything that could tell two runs apart.
"""
