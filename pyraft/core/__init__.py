"""The core: Raft without I/O, clock or threads. Programs import its public names from `pyraft`.

Read in this order: `rawnode` (what an application holds), `ready` (what it has to do), `ready_loop` and `duties` (the
loop that sees to the order), `config`, `storage`; then `rules.step`, and the rules that it leads to.

    rules/       what a node does at each message and tick
    tracker/     a leader's view of its followers
    confchange/  the arithmetic of membership changes

Nothing here imports another part of `pyraft`, or anything that could tell two runs apart.
"""
