"""ReadyLoop: a channel may be the `receive` of another node in the same loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from looped_nodes import MODES, App, Group

from pyraft import DrivenNode, RawNode
from raftpb import ConfChange, ConfChangeType, Entry, Message


class Near(App):
    """An App whose messages go to nodes of the same process, but for `far`, where they are sent as lists."""

    def __init__(self) -> None:
        super().__init__()
        self.driven: dict[int, DrivenNode] = {}
        self.far: int = 0

    def channel(self, to: int) -> Callable[[list[Message]], object] | None:
        send = super().channel(to)
        return send if to == self.far else self.driven[to].receive


class NearGroup(Group):
    """A Group of them."""

    def __init__(self, count: int, second: type[Near] | None = None, **knobs: Any) -> None:
        kinds: dict[int, type[App]] = dict.fromkeys(range(1, count + 1), Near)
        kinds[2] = second or Near
        super().__init__(count, kinds, **knobs)

    def add(self, id: int, app: App) -> RawNode:
        assert isinstance(app, Near)
        app.driven = self.driven
        app.far = 3 if id == 1 else 0
        return super().add(id, app)


@MODES
@pytest.mark.parametrize("count", [3, 4, 10])
def test_writes_replicate_in_order_to_a_mix_of_in_process_peers_and_peers_behind_a_transport(
    count: int, is_async: bool
) -> None:
    group = NearGroup(count, is_async=is_async)
    leader = group.apps[1]
    assert sorted(leader.asked) == list(range(2, count + 1))
    leader.asked.clear()
    leader.sent.clear()
    sent_before = group.driven[1].sent
    group.write(b"a", b"b")
    group.write(b"c")
    assert [app.state for app in group.apps.values()] == [[b"a", b"b", b"c"]] * count
    assert leader.asked == []
    assert {m.to for m in leader.sent} == {3}
    assert len(leader.sent) * (count - 1) == group.driven[1].sent - sent_before
    assert {node.status().anomalies.refused_messages for node in group.nodes.values()} == {0}


def test_new_learner_in_the_same_process_catches_up_from_a_snapshot() -> None:
    group = NearGroup(3)
    group.write(b"a")
    group.driven[1].make_snapshot(b"a")
    new = group.add(4, Near())
    group.nodes[1].propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.loop.run()
    assert group.driven[1].wants_snapshot
    group.driven[1].make_snapshot(b"a")
    group.tick(6)
    group.write(b"b")
    assert group.apps[4].state == [b"a", b"b"]
    assert new.status().applied == group.nodes[1].status().applied


def test_failed_node_applies_no_more_entries_while_its_peers_continue() -> None:
    class Broken(Near):
        def apply(self, entries: list[Entry]) -> None:
            if any(entry.data == b"b" for entry in entries):
                raise OSError("the disk is gone")
            super().apply(entries)

    group = NearGroup(3, Broken)
    group.write(b"a")
    with pytest.raises(OSError, match="the disk is gone"):
        group.write(b"b")
    group.write(b"c")
    assert [group.apps[id].state for id in (1, 2, 3)] == [[b"a", b"b", b"c"], [b"a"], [b"a", b"b", b"c"]]


@MODES
@pytest.mark.parametrize("count", [1, 2, 3])
def test_each_message_to_a_node_of_the_same_process_is_delivered_once(count: int, is_async: bool) -> None:
    group = NearGroup(3, is_async=is_async)
    data = [b"%d" % number for number in range(count)]
    for one in data:
        group.nodes[2].propose(one)
    group.loop.run()
    assert [app.state for app in group.apps.values()] == [data] * 3


def test_snapshot_for_a_node_of_the_same_process_is_passed_to_send_snapshot() -> None:
    class Keeping(Near):
        def send_snapshot(self, message: Message) -> None:
            kept.append(message)

    kept: list[Message] = []
    group = NearGroup(3, Keeping)
    group.nodes[1].transfer_leader(2)
    group.loop.run()
    group.driven[2].make_snapshot(b"")
    group.add(4, Near())
    group.nodes[2].propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.loop.run()
    snapshot = group.driven[2].make_snapshot(b"a")
    group.tick(4)
    assert ([(m.to, m.snapshot) for m in kept], group.apps[4].state) == ([(4, snapshot)], [])
