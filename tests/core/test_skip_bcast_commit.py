"""`skip_bcast_commit`: a new commit index waits for the next append or heartbeat, unless members are to change."""

from __future__ import annotations

import pytest
from harness import Cluster, Host, acked, change, follow, leader, of_type

from raftpb.enums import MSG_APP, MSG_HEARTBEAT
from raftpb.message import Message


def node(skips: bool) -> Host:
    made = leader(voters=(1, 2, 3), skip_bcast_commit=skips)
    follow(made, 2, 3)
    return made


def commits(messages: list[Message]) -> list[tuple[int, int, int]]:
    """(receiver, number of entries, commit index) of each append."""
    return [(m.to, len(m.entries), m.commit) for m in of_type(messages, MSG_APP)]


@pytest.mark.parametrize(
    ("skips", "announced"), [(False, [(2, 0, 2), (3, 0, 2)]), (True, [])], ids=["sent at once", "kept back"]
)
def test_commit_index_is_broadcast_only_without_skip_bcast_commit(
    skips: bool, announced: list[tuple[int, int, int]]
) -> None:
    leading = node(skips)
    leading.raw.propose(b"x")
    leading.settle()
    assert commits(leading.step(acked(2, 1, from_=2))) == announced
    assert leading.commit == 2
    assert commits(leading.step(acked(2, 1, from_=3))) == [], "a late acknowledgement brings it about as little"


def test_commit_index_is_sent_with_the_next_append() -> None:
    leading = node(True)
    leading.raw.propose(b"x")
    leading.settle()
    leading.step(acked(2, 1, from_=2))
    leading.raw.propose(b"y")
    assert commits(leading.settle()) == [(2, 1, 2), (3, 1, 2)]


def test_heartbeat_carries_the_commit_index_to_followers_with_the_entry() -> None:
    leading = node(True)
    leading.raw.propose(b"x")
    leading.settle()
    leading.step(acked(2, 1, from_=2))
    assert [(m.to, m.commit) for m in of_type(leading.tick(), MSG_HEARTBEAT)] == [(2, 2), (3, 1)]


def test_commit_of_a_conf_change_is_broadcast_immediately() -> None:
    leading = node(True)
    leading.raw.propose_conf_change(change("l4"))
    leading.settle()
    assert commits(leading.step(acked(2, 1, from_=2)))[:2] == [(2, 0, 2), (3, 0, 2)]


def test_followers_apply_committed_entries_by_the_next_heartbeat() -> None:
    cluster = Cluster(skip_bcast_commit=True)
    cluster.elect(1)
    cluster.tick()
    cluster.propose(1, b"x", b"y")
    cluster.settle()
    assert [cluster[id].data()[-2:] == [b"x", b"y"] for id in (1, 2, 3)] == [True, False, False]
    cluster.tick()
    assert [cluster[id].data()[-2:] for id in (1, 2, 3)] == [[b"x", b"y"]] * 3


def test_commits_are_skipped_again_as_soon_as_a_membership_change_is_applied() -> None:
    leading = node(True)
    leading.raw.propose_conf_change(change("l4"))
    leading.settle()
    follow(leading, 2, 3)
    leading.raw.propose(b"a")
    leading.settle()
    assert follow(leading, 2, 3) == []
    assert leading.commit == 3
