"""Moves of slots: the steps of a move, and the process that carries them out.

    plan      the next step of a move, from what both groups say
    carry     one move, step after step, until it has ended
    checks    the steps that a group takes, and from whom
    mover     all moves in the map, on the node that leads the meta group

Only the mover uses a clock. The others are tested by seed, without any I/O.
"""
