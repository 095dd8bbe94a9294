"""Moves of slots: the steps of a move, and the process that carries them out.

    plan      the next step of a move, from the slot's state in both groups
    carry     runs one move to its end
    checks    which steps a group accepts, and from whom
    mover     all moves in the map, on the node that leads the meta group

Only the mover uses a clock. The others are tested in seeded simulations, without any I/O.
"""
