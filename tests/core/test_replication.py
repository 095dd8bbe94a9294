"""Replication of entries and commit indexes, on the leader and on its followers."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from harness import (
    Cluster,
    Host,
    acked,
    append,
    beat_back,
    elect,
    follow,
    heartbeat,
    host,
    leader,
    log_of,
    of_type,
    only,
    rejected,
)
from hypothesis import given
from hypothesis import strategies as st

from pyraft import Role
from raftpb.enums import ENTRY_NORMAL, MSG_APP, MSG_APP_RESP, MSG_HEARTBEAT, MSG_HEARTBEAT_RESP
from raftpb.message import ConfState, Entry, Message

# The follower


def terms_of(node: Host) -> list[int]:
    return [node.storage.term(index) for index in range(node.storage.first_index(), node.storage.last_index() + 1)]


@pytest.mark.parametrize(
    ("terms", "commit", "prev", "entries", "log", "answer"),
    [
        pytest.param([], 0, (0, 0), [5], [5], (1, False, 0, 0), id="first entry"),
        pytest.param([1, 2], 0, (2, 2), [], [1, 2], (2, False, 0, 0), id="nothing new"),
        pytest.param([1, 2], 0, (2, 2), [5, 5], [1, 2, 5, 5], (4, False, 0, 0), id="at the end"),
        pytest.param([1, 2, 2], 0, (1, 1), [2], [1, 2, 2], (2, False, 0, 0), id="known, and more is here"),
        pytest.param([1, 2, 2], 0, (1, 1), [2, 2, 5], [1, 2, 2, 5], (4, False, 0, 0), id="known and new"),
        pytest.param([1, 2, 2], 0, (1, 1), [5], [1, 5], (2, False, 0, 0), id="conflict"),
        pytest.param([1, 2, 2, 4], 0, (1, 1), [2, 5], [1, 2, 5], (3, False, 0, 0), id="conflict further on"),
        pytest.param([1, 2, 2], 0, (0, 0), [5, 5, 5, 5], [5, 5, 5, 5], (4, False, 0, 0), id="everything replaced"),
        pytest.param([1, 2, 2], 1, (1, 1), [5], [1, 5], (2, False, 0, 0), id="conflict right after the commit index"),
        pytest.param([1, 2, 2], 0, (2, 5), [5], [1, 2, 2], (5, True, 3, 2), id="gap"),
        pytest.param([1, 2, 2], 0, (5, 2), [5], [1, 2, 2], (2, True, 2, 2), id="other term there, lower"),
        pytest.param([1, 4, 4], 0, (3, 3), [5], [1, 4, 4], (3, True, 1, 1), id="other term there, higher"),
        pytest.param([4, 4, 4], 0, (3, 3), [5], [4, 4, 4], (3, True, 0, 0), id="nothing as old here"),
        pytest.param([], 0, (3, 3), [5], [], (3, True, 0, 0), id="nothing here"),
    ],
)
def test_follower_accepts_a_matching_append_and_rejects_others_with_a_hint(
    terms: list[int],
    commit: int,
    prev: tuple[int, int],
    entries: list[int],
    log: list[int],
    answer: tuple[int, bool, int, int],
) -> None:
    node = host(terms, term=5, commit=commit)
    m = only(node.step(append(5, prev, log_of(entries, prev[1] + 1))))
    # These are the fields of the expected MsgAppResp.
    index, reject, hint, hint_term = answer
    assert m == Message(MSG_APP_RESP, 2, 1, 5, hint_term, index, reject=reject, reject_hint=hint)
    assert terms_of(node) == log


@pytest.mark.parametrize("commit", [0, 3], ids=["acknowledged", "committed"])
def test_stale_append_does_not_truncate_the_log_or_lower_the_commit_index(commit: int) -> None:
    """The network may delay and duplicate appends, so a follower can receive an old append after a newer one and must
    keep the newer entries.
    """
    node = host(term=1)
    early = append(1, (0, 0), log_of([1]), commit=0)
    late = append(1, (1, 1), log_of([1, 1], 2), commit=commit)
    node.step(early, late, early)
    assert terms_of(node) == [1, 1, 1]
    assert node.commit == commit


def test_entries_already_in_the_log_are_not_written_again() -> None:
    node = host((1, 1, 1))
    node.raw.step(append(1, (1, 1), log_of([1, 1, 1], 2)))
    assert [entry.index for entry in node.raw.ready().entries] == [4]


def test_heartbeat_response_precedes_an_append_response_that_needs_a_sync() -> None:
    node = host(term=1)
    node.raw.step(append(1, (0, 0), log_of([1])))
    node.raw.step(heartbeat(1))
    ready = node.raw.ready()
    assert [m.type for m in ready.messages] == [MSG_HEARTBEAT_RESP, MSG_APP_RESP]
    assert ready.must_sync


@pytest.mark.parametrize(("commit", "expected"), [(2, 3), (3, 3), (5, 5)], ids=["lower", "same", "higher"])
def test_heartbeat_raises_but_never_lowers_the_follower_commit_index(commit: int, expected: int) -> None:
    node = host((1,) * 5, commit=3)
    m = only(node.step(heartbeat(1, commit, b"position")))
    assert m == beat_back(1, b"position", from_=1, to=2)
    assert node.commit == expected


# The leader


def appends(messages: Sequence[Message], to: int = 2) -> list[tuple[int, list[int], int]]:
    """(previous index, indexes of the entries, commit) of each MsgApp to `to`."""
    return [
        (m.index, [entry.index for entry in m.entries], m.commit) for m in messages if m.type is MSG_APP and m.to == to
    ]


def test_leader_sends_appends_to_all_peers_in_id_order() -> None:
    node = leader(voters=(1, 4, 2, 3), learners=(5,))
    follow(node, 2, 3, 4, 5)
    node.raw.propose(b"x")
    sent = node.settle()
    assert [(m.type, m.to) for m in sent] == [(MSG_APP, id) for id in (2, 3, 4, 5)]
    assert {m.term for m in sent} == {1}


def test_leader_counts_towards_the_quorum_only_after_its_write_is_durable() -> None:
    node = leader(voters=(1, 2))
    node.raw.propose(b"x")
    node.raw.step(acked(1, 1))
    node.begin()
    node.raw.step(acked(2, 1))
    assert node.commit == 1
    assert (node.progress(1).match, node.progress(2).match) == (1, 2)
    node.finish()
    assert node.commit == 2


def test_follower_quorum_commits_before_the_leader_write_is_durable() -> None:
    node = leader(voters=(1, 2, 3))
    follow(node, 2, 3)
    node.raw.propose(b"x")
    node.begin()
    node.raw.step(acked(2, 1))
    node.raw.step(acked(2, 1, from_=3))
    assert node.commit == 2
    assert node.progress(1).match == 1


def test_learners_do_not_count_towards_the_commit_quorum() -> None:
    node = leader(voters=(1, 2), learners=(3, 4))
    follow(node, 3, 4)
    assert node.commit == 0
    follow(node, 2)
    assert node.commit == 1


@pytest.mark.parametrize(
    ("acks", "commit"),
    [
        pytest.param((2, 3), 0, id="incoming half"),
        pytest.param((4, 5), 0, id="outgoing half"),
        pytest.param((2, 4), 1, id="both"),
    ],
)
def test_commit_in_a_joint_configuration_needs_majorities_of_incoming_and_outgoing_voters(
    acks: tuple[int, ...], commit: int
) -> None:
    node = leader(conf_state=ConfState((1, 2, 3), (), (1, 4, 5)))
    follow(node, *acks)
    assert node.commit == commit


def test_entries_of_earlier_terms_commit_only_with_an_entry_of_the_leaders_term() -> None:
    """Both followers acknowledge a new leader's entries from earlier terms. A later leader could still overwrite such
    entries (Raft thesis, figure 3.7). The leader must commit them only once a quorum also has an entry of its own term.
    """
    node = leader((1, 2, 2))
    node.step(acked(3, 3), acked(3, 3, from_=3))
    assert (node.progress(2).match, node.progress(3).match, node.commit) == (3, 3, 0)
    node.step(acked(4, 3))
    assert node.commit == 4


def test_uncommitted_old_term_entry_on_a_majority_can_be_overwritten() -> None:
    """As in figure 3.7 of the Raft thesis, a leader copies an entry of an earlier term to a majority without committing
    it. A later leader then overwrites that entry.
    """
    cluster = Cluster(
        (1, 2, 3, 4, 5), pre_vote=False, check_quorum=False, max_size_per_msg=0, max_committed_size_per_ready=99
    )
    cluster.elect(1)
    cluster.isolate(3, 4, 5)
    cluster.propose(1, b"lost")  # (a) entry 2, of term 1, on nodes 1 and 2
    cluster.heal()
    cluster.isolate(1, 2)
    cluster.loses = lambda m: m.type is MSG_APP
    cluster.elect(5)  # (b) node 5 leads term 2 and has another entry 2, which gets nowhere
    cluster.heal()
    cluster.isolate(5)
    # Nobody gets an entry of term 3: who would take it, loses it.
    cluster.loses = lambda m: any(entry.term == 3 for entry in m.entries) and cluster[m.to].last >= 2
    cluster.restart(1)
    while cluster[1].role is not Role.StateLeader:
        cluster[1].raw.campaign()
        cluster.settle()  # (c) node 1 leads term 3 and brings its entry 2 to everybody else
    assert cluster[1].term == 3
    assert [terms_of(cluster[id])[:2] for id in (1, 2, 3, 4)] == [[1, 1]] * 4
    assert cluster[1].commit == 1
    cluster.heal()
    cluster.isolate(1)
    cluster.restart(5)
    while cluster[5].role is not Role.StateLeader:
        cluster[5].raw.campaign()
        cluster.settle()  # (d) node 5 replaces it
    cluster.heal()
    cluster.tick(30)
    assert {tuple(terms_of(each)) for each in cluster.hosts.values()} == {(1, 2, 4)}
    assert all(each.data() == [] for each in cluster.hosts.values())


def test_new_commit_index_is_sent_immediately_and_only_once() -> None:
    node = leader()
    sent = node.step(acked(1, 1))
    assert appends(sent) == [(1, [], 1)]
    assert appends(sent, 3) == []  # it is being probed, and has not answered
    sent = node.step(acked(1, 1, from_=3))
    assert appends(sent, 3) == [(1, [], 1)]
    assert node.step(acked(1, 1), acked(1, 1, from_=3)) == []


def test_commit_index_in_flight_is_not_sent_again() -> None:
    node = leader()
    follow(node, 2, 3)
    node.raw.propose(b"a")
    node.settle()
    assert appends(node.step(acked(2, 1))) == [(2, [], 2)]
    node.raw.propose(b"b")
    assert appends(node.settle()) == [(2, [3], 2)]
    # The in-flight append with entry 3 already carries commit index 2.
    assert appends(node.step(acked(2, 1, from_=3)), 3) == []


def test_commit_index_is_resent_after_a_heartbeat_carried_a_lower_one() -> None:
    """A leader sends commit index 2 in an append to a follower that has acknowledged only index 1. Its next heartbeat
    to that follower can carry only commit index 1, and may overtake the append. When the follower acknowledges index 2,
    the leader must send commit index 2 again.
    """
    node = leader()
    follow(node, 2, 3)
    node.raw.propose(b"a")
    node.settle()
    node.step(acked(2, 1, from_=3))  # commits 2, of which 2 is told
    assert node.progress(2).sent_commit == 2
    beats = of_type(node.tick(), MSG_HEARTBEAT)
    assert [(m.to, m.commit) for m in beats] == [(2, 1), (3, 2)]
    assert node.progress(2).sent_commit == 1
    assert appends(node.step(acked(2, 1))) == [(2, [], 2)]


def test_heartbeats_go_to_all_peers_in_id_order_every_heartbeat_tick() -> None:
    node = leader(voters=(1, 3, 2), learners=(4,), heartbeat_tick=3)
    follow(node, 2, 3, 4)
    sent = [node.tick() for _ in range(6)]
    assert [[(m.type, m.to) for m in one] for one in sent] == [
        [],
        [],
        [(MSG_HEARTBEAT, id) for id in (2, 3, 4)],
    ] * 2


# How much is sent


SIZE = Entry(ENTRY_NORMAL, 1, 2, b"x").encoded_size()
"""Encoded bytes of an entry with one byte of data."""


@pytest.mark.parametrize(
    ("limit", "batches"),
    [
        pytest.param(0, [[2], [3], [4], [5]], id="none"),
        pytest.param(1, [[2], [3], [4], [5]], id="less than one"),
        pytest.param(SIZE, [[2], [3], [4], [5]], id="one"),
        pytest.param(2 * SIZE - 1, [[2], [3], [4], [5]], id="not quite two"),
        pytest.param(2 * SIZE, [[2, 3], [4, 5]], id="two"),
        pytest.param(3 * SIZE, [[2, 3, 4], [5]], id="three"),
        pytest.param(2**62 - 1, [[2, 3, 4, 5]], id="all"),
    ],
)
def test_entries_are_split_into_appends_by_max_size_per_msg(limit: int, batches: list[list[int]]) -> None:
    node = leader(max_size_per_msg=limit, max_committed_size_per_ready=2**20)
    for _ in range(4):
        node.raw.propose(b"x")
    node.settle()
    sent = node.step(acked(1, 1))
    assert [entries for _, entries, _ in appends(sent) if entries] == batches


@pytest.mark.parametrize("lazy_appends", [False, True])
def test_a_probed_follower_gets_one_message_with_entries_at_a_time(lazy_appends: bool) -> None:
    node = leader(lazy_appends=lazy_appends)
    node.raw.propose(b"x")
    assert appends(node.settle()) == []
    assert str(node.progress(2)) == "StateProbe match=0 next=1 paused inactive"
    assert appends(node.step(acked(1, 1))) == [(1, [2], 1)]
    assert str(node.progress(2)) == "StateReplicate match=1 next=3 inflight=1"


def test_empty_append_does_not_pause_a_probed_follower() -> None:
    node = leader()
    follow(node, 2, 3)
    node.raw.report_unreachable(2)
    for _ in range(3):
        node.tick()
        assert appends(node.step(beat_back(1))) == [(1, [], 1)]
        assert str(node.progress(2)) == "StateProbe match=1 next=2"


def test_max_inflight_msgs_limits_unacknowledged_appends() -> None:
    node = leader(max_inflight_msgs=2, voters=(1, 2, 3), lazy_appends=False)
    follow(node, 2, 3)
    for _ in range(4):
        node.raw.propose(b"x")
    sent = node.settle()
    assert [entries for _, entries, _ in appends(sent)] == [[2], [3]]
    assert str(node.progress(2)) == "StateReplicate match=1 next=4 paused inflight=2[full]"
    assert appends(node.step(acked(2, 1))) == [(3, [4, 5], 2)]


def test_max_inflight_bytes_limits_unacknowledged_payload() -> None:
    node = leader(max_inflight_bytes=10, max_size_per_msg=10)
    follow(node, 2, 3)
    for _ in range(4):
        node.raw.propose(b"six by")
    assert [entries for _, entries, _ in appends(node.settle())] == [[2], [3]]  # 6 bytes, and 6 that overshoot
    assert node.progress(2).inflights.size_bytes() == 12
    sent = appends(node.step(acked(2, 1)))
    assert [entries for _, entries, _ in sent if entries] == [[4]]


def test_heartbeat_response_resumes_replication_after_a_full_inflight_window_is_lost() -> None:
    """All appends in a follower's full inflight window are lost. The follower's next heartbeat response triggers an
    empty append, whose rejection shows the leader which entries are missing.
    """
    node = leader(max_inflight_msgs=1)
    follow(node, 2, 3)
    node.raw.propose(b"a")
    node.settle()
    node.raw.propose(b"b")
    node.settle()
    assert node.progress(2).is_paused()
    sent = appends(node.step(beat_back(1)))
    assert sent == [(2, [], 1)]
    assert node.progress(2).is_paused()
    sent = appends(node.step(rejected(2, 1, (1, 1))))
    assert sent == [(1, [2, 3], 1)]
    assert str(node.progress(2)) == "StateProbe match=1 next=2 paused"


def test_heartbeat_response_of_an_up_to_date_follower_triggers_no_append() -> None:
    node = leader()
    follow(node, 2, 3)
    assert node.step(beat_back(1)) == []


# Finding where the logs part


@st.composite
def logs(draw: st.DrawFn) -> tuple[list[int], list[int], int]:
    """The terms of a leader's and a follower's log that may meet in Raft, and how many entries are committed."""
    common = sorted(draw(st.lists(st.integers(1, 4), max_size=6)))
    least = common[-1] if common else 1
    # Entries of one term are made by one leader: where the logs part, no term is in both.
    split = draw(st.lists(st.booleans(), min_size=9, max_size=9))
    ours: list[int] = []
    theirs: list[int] = []
    for term, mine in enumerate(split, start=least + 1):
        (ours if mine else theirs).extend([term] * draw(st.integers(0, 4)))
    return common + ours, common + theirs, draw(st.integers(0, len(common)))


@given(made=logs())
def test_any_follower_log_converges_to_the_leader_log(made: tuple[list[int], list[int], int]) -> None:
    ours, theirs, commit = made
    cluster = Cluster((1, 2))
    node = host(ours, term=20, commit=commit)
    cluster.hosts = {1: node, 2: host(theirs, id=2, commit=commit)}
    cluster.wire.extend(elect(node))  # node 3 votes and is not heard of again
    cluster.settle()
    assert terms_of(cluster[2]) == terms_of(node) == [*ours, 21]
    assert cluster[2].commit == node.commit == len(ours) + 1
    rejections = [m for m in cluster.delivered if m.type is MSG_APP_RESP and m.reject]
    # Repairing a follower's log may take at most one rejection for each term in the leader's log.
    assert len(rejections) <= len(set(ours)) + 1
