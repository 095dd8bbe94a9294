"""`applied_state()` of `RawNode` and `DrivenNode`: the index and the members that a snapshot needs."""

from __future__ import annotations

import pytest
from harness import append, heartbeat, host, log_of, snapshot_message
from looped_nodes import MODES, App, DurableApp, Lone, change_at, snapshot_at

from pyraft import MisuseError, NodeFailedError
from raftpb import ConfState

FOUNDERS = ConfState((1, 2, 3))


@MODES
def test_applied_state_follows_changes_and_snapshots_only_once_they_are_applied(is_async: bool) -> None:
    follower = host(async_storage_writes=is_async)
    assert follower.raw.applied_state() == (0, FOUNDERS)
    follower.step(append(2, entries=[*log_of([2]), change_at(2, "l4")], commit=1))
    for m, after in (
        (heartbeat(2, commit=2), (2, ConfState((1, 2, 3), (4,)))),
        (snapshot_message(2, snapshot_at(10, (1, 2, 5))), (10, ConfState((1, 2, 5)))),
    ):
        before = follower.raw.applied_state()
        follower.raw.step(m)
        assert follower.raw.applied_state() == before != after
        follower.settle()
        assert follower.raw.applied_state() == after


@pytest.mark.parametrize(("is_async", "commit"), [(False, 0), (False, 1), (True, 1)])
def test_applied_state_is_refused_while_a_ready_is_being_handled(is_async: bool, commit: int) -> None:
    follower = host([2], async_storage_writes=is_async)
    follower.raw.step(heartbeat(2, commit))
    follower.begin()
    with pytest.raises(MisuseError, match="does not know yet what was applied"):
        follower.raw.applied_state()
    follower.settle()
    assert follower.raw.applied_state() == (commit, FOUNDERS)


@MODES
def test_driven_node_has_the_applied_state_of_a_snapshot_once_it_is_written_and_restored(is_async: bool) -> None:
    lone = Lone(DurableApp(), is_async=is_async)
    lone.app.is_slow = True
    lone.take(snapshot_message(2, snapshot_at(10, (1, 2, 5))))
    assert lone.driven.applied_state() == (1, FOUNDERS)
    lone.app.writes[0].finish()
    lone.take()
    assert lone.driven.applied_state() == lone.node.applied_state() == (10, ConfState((1, 2, 5)))


def test_applied_state_is_refused_in_a_callback_and_after_a_failure() -> None:
    class Hasty(App):
        def change_role(self, soft_state):
            lone.driven.applied_state()

    lone = Lone(Hasty())
    with pytest.raises(MisuseError, match="inside a callback"):
        lone.take(heartbeat(2))
    with pytest.raises(NodeFailedError):
        lone.node.applied_state()
