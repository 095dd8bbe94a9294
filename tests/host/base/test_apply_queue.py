"""`ApplyQueue`: every waiting group gets to apply entries, even on a host that is never idle."""

from __future__ import annotations

from functools import partial

from pyraft.host.base.apply_queue import ApplyQueue


def test_group_that_leaves_its_turn_to_apply_unused_does_not_block_other_groups() -> None:
    """The Raft groups of a host queue up and take turns to apply entries. A group may apply nothing in its turn,
    because it is closed, a thread holds its state machine, or it has no work left. Here three groups queue up, and none
    uses its turn. Each must still get a turn, in order.
    """
    queue, resumed = ApplyQueue(), []
    groups = [partial(resumed.append, number) for number in range(3)]
    assert not any(map(queue.admits, groups))
    for _ in range(100):
        queue.begin_turn(was_idle=False)
    assert resumed == [0, 1, 2]
    assert queue.admits(groups[0]), "the loop may only have been slow to reach it"
    queue.begin_turn(was_idle=False)
    assert not queue.admits(groups[0])
