"""The core: Raft without I/O, clock or threads. Programs import its public names from `pyraft`.

    rules/       how a node reacts to each message and tick
    tracker/     a leader's view of its followers
    confchange/  computing the result of a membership change

The core imports no other part of `pyraft`, and nothing that could make a run nondeterministic.
"""
