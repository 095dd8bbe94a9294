"""`ReadyLoop` keeps an application's callbacks from breaking the safety or progress of its group."""

from __future__ import annotations

from looped_nodes import App, DurableApp, Group, Lone

from raftpb import (
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    Message,
    MessageType,
    decode_change,
)


def test_application_cannot_reject_the_leave_joint_conf_change() -> None:
    """An application may veto committed conf changes through `allows_change`. Here it allows entering a joint
    configuration, but would veto leaving it. The group must leave anyway, or the leader would propose leaving again for
    ever.
    """

    class Strict(App):
        def allows_change(self, entry: Entry) -> bool:
            return bool(decode_change(entry).as_v2().changes)

    group = Group(kinds=dict.fromkeys((1, 2, 3), Strict))
    add = [ConfChangeSingle(ConfChangeType.ConfChangeAddNode, id) for id in (4, 5)]
    group.nodes[1].propose_conf_change(ConfChangeV2(add))
    group.loop.run()
    assert group.driven[1].conf_state == ConfState((1, 2, 3, 4, 5))


def test_a_new_term_is_synced_with_asynchronous_writes() -> None:
    """A follower learns of term 5 from a heartbeat, and asks its application to write that term to disk. A write
    includes the term only when the hard state has changed, so later writes of entries may not store it again. This
    first write must therefore have `must_sync` set.
    """
    lone = Lone(DurableApp(), is_async=True)
    lone.app.is_slow = True
    lone.node.step(Message(MessageType.MsgHeartbeat, 1, 2, 5))
    lone.loop.run()
    (write,) = lone.app.writes
    assert write.hard_state is not None
    assert (write.hard_state.term, write.must_sync) == (5, True)
