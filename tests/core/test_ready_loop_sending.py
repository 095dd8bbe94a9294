"""How `ReadyLoop` uses channels, sends snapshots, and asks for a snapshot that lists a new member."""

from __future__ import annotations

import pytest
from harness import beat_back, change, config_of, leader, rejected, snapshot_message, storage_of, vote_for
from looped_nodes import MODES, App, Lone, snapshot_at

from pyraft import ProgressState, RawNode, ReadyLoop, SnapshotOutOfDateError, SnapshotUnavailableError
from raftpb import ConfState, MessageType, Snapshot
from raftpb.message import SnapshotMetadata


def requests_of(ids):
    """Each of these pre-votes gets one answer, whose term tells them apart."""
    return [vote_for(term, (9, 99), from_=id, pre=True) for term, id in enumerate(ids, start=10)]


@MODES
@pytest.mark.parametrize("ids", [(2,), (2, 3), (3, 2), (2, 2), (2, 3, 3), (3, 2, 3, 9, 2)], ids=str)
def test_channel_gets_all_messages_of_a_ready_for_its_node_in_one_call_and_in_order(ids, is_async: bool) -> None:
    lone, requests = Lone(App(), is_async=is_async), requests_of(ids)
    lone.take(*requests)
    requests.sort(key=lambda m: ids.index(m.from_))
    assert [(m.to, m.term) for m in lone.app.sent] == [(m.from_, m.term) for m in requests]
    assert (lone.app.calls, lone.driven.sent) == (["send"] * len(set(ids)), len(ids))


def test_channels_of_all_members_are_kept_but_only_64_of_strangers() -> None:
    members, strangers = range(2, 12), range(100, 170)
    lone = Lone(App(), (1, *members))
    for _ in range(2):
        lone.app.asked.clear()
        lone.take(*requests_of([*strangers, *members]))
    assert lone.app.asked == list(strangers[64:])
    assert [m.to for m in lone.app.sent] == [*strangers, *members] * 2


@MODES
def test_channels_are_asked_for_again_after_a_snapshot_is_restored(is_async: bool) -> None:
    lone = Lone(App(), is_async=is_async, check_quorum=False)
    lone.take(*requests_of([3, 9]))
    lone.take(snapshot_message(2, snapshot_at(10)))
    lone.take(*requests_of([3, 9]))
    assert lone.app.asked == [3, 9, 2, 3, 9]


class Forgetful(App):
    """Has no channel to `unknown`."""

    unknown = 0

    def channel(self, to):
        return None if to == self.unknown else super().channel(to)


class Delegating(Forgetful):
    def send_snapshot(self, message):
        return super().send_snapshot(message)


def test_node_without_a_channel_gets_messages_as_soon_as_it_has_one() -> None:
    lone = Lone(Forgetful())
    for unknown in (3, 0):
        lone.app.unknown = unknown
        lone.take(*requests_of([3, 2]))
    assert [m.to for m in lone.app.sent] == [2, 3, 2]


@pytest.mark.parametrize("kind", [Forgetful, Delegating])
@pytest.mark.parametrize("is_known", [True, False])
@pytest.mark.parametrize(
    "members",
    [ConfState((1, 2, 3)), ConfState((1, 2), (3,)), ConfState((1, 2), voters_outgoing=(1, 2, 3))],
    ids=["voter", "learner", "outgoing voter"],
)
def test_snapshot_is_reported_as_finished_if_there_is_a_channel_and_else_as_failed(members, is_known, kind) -> None:
    leading, loop, app = leader(conf_state=members, snapshot=(1, 10)), ReadyLoop(), kind()
    app.unknown = 0 if is_known else 3
    driven = loop.add(leading.raw, leading.storage, app)
    driven.receive([beat_back(2), rejected(10, 2, from_=3)])
    loop.run()
    assert [m.snapshot for m in app.sent if m.to == 3] == [leading.storage.snapshot()] * is_known
    assert [m.type for m in app.sent if m.to == 2] == [MessageType.MsgApp]
    progress = leading.progress(3)
    assert (progress.state, progress.next) == (ProgressState.StateProbe, 11 if is_known else 1)
    assert driven.wants_snapshot is False


def test_snapshots_of_one_ready_are_sent_once_and_its_other_messages_still_share_a_call() -> None:
    leading, loop, app = leader(voters=(1, 2, 3, 4), snapshot=(1, 10)), ReadyLoop(), App()
    driven = loop.add(leading.raw, leading.storage, app)
    driven.receive([rejected(10, 2, from_=3), rejected(10, 2, from_=4), beat_back(2), beat_back(2)])
    loop.run()
    assert ([m.to for m in app.sent], app.calls) == ([3, 4, 2, 2], ["send"] * 3)


class Growing:
    """A leader that has added node 2 after its last snapshot. It is also the node's Storage."""

    is_busy = False

    def __init__(self) -> None:
        self.log, self.loop, self.app = storage_of(ConfState((1,)), snapshot=(1, 10)), ReadyLoop(), App()
        self.driven = self.loop.add(RawNode(config_of(1, self)), self.log, self.app)
        self.driven.node.campaign()
        self.loop.run()
        self.change("l2")
        assert self.driven.wants_snapshot is False
        self.driven.receive([rejected(self.app.sent[-1].index, 2)])
        self.loop.run()
        assert self.driven.wants_snapshot is True
        assert not any(m.snapshot for m in self.app.sent)

    def __getattr__(self, name):
        return getattr(self.log, name)

    def snapshot(self) -> Snapshot:
        if self.is_busy:
            raise SnapshotUnavailableError
        return self.log.snapshot()

    def change(self, text: str) -> None:
        self.driven.node.propose_conf_change(change(text))
        self.loop.run()


def test_withheld_snapshot_counts_as_failed_and_none_is_wanted_once_its_receiver_is_removed() -> None:
    growing = Growing()
    progress = growing.driven.node.status().progress[2]
    assert (progress.state, progress.next) == (ProgressState.StateProbe, 1)
    growing.change("r2")
    assert growing.driven.wants_snapshot is False


def test_no_snapshot_is_wanted_while_the_storage_is_making_one_or_once_it_has_one_that_lists_the_member() -> None:
    growing = Growing()
    for is_busy in (True, False):
        growing.is_busy = is_busy
        assert growing.driven.wants_snapshot is not is_busy
    growing.log.create_snapshot(*growing.driven.applied_state(), b"")
    assert growing.driven.wants_snapshot is False


def test_wants_snapshot_stays_false_after_the_assignment_until_the_member_needs_a_snapshot_again() -> None:
    growing = Growing()
    growing.driven.wants_snapshot = False
    growing.loop.tick(5)
    growing.loop.run()
    assert growing.driven.wants_snapshot is False
    growing.driven.receive([beat_back(2)])
    growing.loop.run()
    assert growing.driven.wants_snapshot is True


def test_make_snapshot_stores_the_applied_state_compacts_and_fulfils_the_applications_request() -> None:
    lone = Lone(App())
    lone.append(b"a", b"b", commit=2)
    lone.take()
    lone.driven.wants_snapshot = True
    assert lone.driven.wants_snapshot is True
    expected = Snapshot(b"a", SnapshotMetadata(ConfState((1, 2, 3)), 2, 2))
    assert lone.driven.make_snapshot(b"a") == lone.log.snapshot() == expected
    assert (lone.log.first_index(), lone.log.last_index(), lone.driven.wants_snapshot) == (3, 3, False)
    lone.driven.wants_snapshot = True
    with pytest.raises(SnapshotOutOfDateError):
        lone.driven.make_snapshot(b"a")
    assert lone.driven.wants_snapshot is True
