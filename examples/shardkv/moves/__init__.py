"""Moves of slots: the steps of a move, and the process that carries them out.

    plan      the next step of a move, from the slot's state in both groups
    carry     runs one move to its end
    checks    which steps a group accepts, and from whom
    mover     all moves in the map, on the node that leads the meta group

The receiving group's log decides a move, and the mover keeps no state. It copies the buckets whose checksums differ,
since numbered chunks would make a second mover depend on the first one's progress, and a log of changes would need a
size limit. A slot remembers the highest map version of its moves as a fencing token, so there is no table of past
moves.

Only the mover uses a clock. The others are tested in seeded simulations, without any I/O.
"""
