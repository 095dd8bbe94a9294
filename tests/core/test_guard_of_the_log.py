"""`Config.guard_loop` on a node whose log cannot be trusted: the group loses nothing, and still elects a leader."""

import logging
from itertools import product

import pytest
from harness import (
    Cluster,
    Host,
    append,
    change,
    config_of,
    heartbeat,
    host,
    log_of,
    only,
    snapshot_message,
    storage_of,
    vote_for,
)

from pyraft import CampaignRefusal, MemoryStorage, Role
from raftpb import ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata

LOGGER = logging.getLogger("pyraft")
MODES = pytest.mark.parametrize("asynchronous", [False, True], ids=["synchronous", "asynchronous"])

# -- a member that has lost entries


def shown_its_loss(**knobs):
    """A follower with two entries, of which the leader of term 3 knows that it had five."""
    node = host((1, 3), check_quorum=False, **knobs)
    node.step(heartbeat(3, commit=5))
    return node


def grants(node, last, pre=False):
    return not only(node.step(vote_for(node.term + 1, last, from_=3, pre=pre))).reject


@pytest.mark.parametrize("pre", [False, True])
@pytest.mark.parametrize(("last", "is_granted"), [((3, 2), False), ((3, 4), False), ((3, 5), True), ((4, 3), True)])
def test_a_node_that_has_lost_entries_votes_only_for_a_log_that_reaches_them(last, is_granted, pre):
    assert grants(shown_its_loss(), last, pre) is is_granted
    assert grants(shown_its_loss(guard_loop=False), last, pre)


def test_a_long_log_of_an_earlier_term_gets_no_vote_either():
    node = host((1,), check_quorum=False)
    node.step(heartbeat(3, commit=5))
    assert not grants(node, (2, 9))


def test_a_late_heartbeat_does_not_lower_what_a_node_knows_to_have_lost_and_a_copy_knows_it_too():
    node = shown_its_loss()
    node.step(heartbeat(3, commit=4))
    assert not grants(Host(node.config, node.raw.export_state()), (3, 4))


def test_a_node_that_has_lost_entries_never_campaigns_and_logs_the_way_out_once(caplog):
    node = shown_its_loss(logger=LOGGER)
    node.step(heartbeat(3, commit=5))
    assert node.raw.campaign() is CampaignRefusal.ENTRIES_LOST
    assert node.step(Message(MessageType.MsgTimeoutNow, 1, 2, 3)) == []
    assert node.tick(50) == []
    (error,) = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert "Replace this node" in error
    assert "restart it to accept the loss" in error


@pytest.mark.parametrize(
    "mend",
    [
        append(3, (3, 2), log_of((3, 3, 3), 3)),
        append(4, (3, 2), log_of((4,), 3)),
        snapshot_message(3, Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 5, 3))),
    ],
    ids=["the entries", "an entry of a later leader", "a snapshot"],
)
def test_a_node_campaigns_again_once_its_log_reaches_what_it_had_lost(mend):
    node = shown_its_loss()
    node.step(append(3, (3, 2)))
    assert node.raw.campaign() is CampaignRefusal.ENTRIES_LOST
    node.step(mend)
    assert node.raw.campaign() is None


class Draws:
    """Always gives the same election timeout."""

    def __init__(self, number):
        self.number = number

    def randrange(self, stop):
        return self.number


def without_its_leader(misses_the_write, timeout=0, is_emptied=False, **knobs):
    """Node 3 loses a committed write, and is shown that. Then leader 1 is gone."""
    cluster = Cluster(**knobs)
    cluster.elect(1)
    older = storage_of(cluster.founders, term=0 if is_emptied else 1)
    older.append([] if is_emptied else [Entry(term=1, index=1)])
    cluster.cut = set(misses_the_write)
    cluster.propose(1, b"acknowledged")
    cluster.hosts[3] = Host(config_of(3, older, **knobs, random=Draws(timeout)))
    cluster.tick(2)
    assert cluster[3].raw.status().log_loss_suspected
    cluster.cut = {1}
    return cluster


@MODES
@pytest.mark.parametrize(("pre_vote", "check_quorum"), list(product([False, True], repeat=2)))
@pytest.mark.parametrize(("timeout", "is_emptied"), [(0, False), (0, True), (9, False)])
def test_a_member_with_a_lost_log_elects_one_that_has_the_write_and_then_catches_up(
    timeout, is_emptied, pre_vote, check_quorum, asynchronous
):
    knobs = {"pre_vote": pre_vote, "check_quorum": check_quorum, "async_storage_writes": asynchronous}
    cluster = without_its_leader([], timeout, is_emptied, **knobs)
    cluster.tick(25, 2, 3)
    assert cluster[2].role is Role.StateLeader
    assert cluster[3].data() == [b"acknowledged"]
    cluster.cut = {2}
    cluster.hosts[1] = cluster[1].restart()
    cluster.tick(80, 1, 3)
    assert cluster[3].role is Role.StateLeader, "it alone has the newest entry, and may lead again"


@MODES
@pytest.mark.parametrize("pre_vote", [False, True])
def test_no_leader_lacks_the_lost_write_and_the_group_recovers_when_its_last_holder_returns(pre_vote, asynchronous):
    cluster = without_its_leader([2], pre_vote=pre_vote, async_storage_writes=asynchronous)
    cluster.tick(100)
    assert (cluster[2].leader, cluster[3].role) == (0, Role.StateFollower)
    cluster.cut = set()
    cluster.tick(100)
    assert [each.data() for each in cluster.hosts.values()] == [[b"acknowledged"]] * 3


def test_a_restart_accepts_a_loss_that_no_member_can_make_good():
    cluster = without_its_leader([2])
    cluster.tick(40, 2, 3)
    cluster.hosts[3] = cluster[3].restart()
    cluster.tick(40, 2, 3)
    assert cluster[2].leader == cluster[3].leader != 0


# -- a joiner without members


@pytest.mark.parametrize(
    ("voters", "first", "guard_loop", "last"),
    [
        ((), EntryType.EntryNormal, True, 0),
        ((), EntryType.EntryNormal, False, 1),
        ((), EntryType.EntryConfChange, True, 1),
        ((1,), EntryType.EntryNormal, True, 1),
    ],
)
def test_a_node_without_members_takes_only_a_log_that_begins_with_them(voters, first, guard_loop, last, caplog):
    node = host(voters=voters, guard_loop=guard_loop, logger=LOGGER)
    assert only(node.step(append(1))).index == 0
    answers = node.step(*[append(1, entries=[Entry(first, 1, 1)])] * 3)
    assert (node.last, bool(answers)) == (last, last == 1)
    assert caplog.text.count("does not begin with the initial members") == 1 - last


def test_a_joiner_takes_later_entries_before_it_has_applied_the_initial_members():
    node = host(voters=())
    node.step(append(1, entries=[Entry(EntryType.EntryConfChange, 1, 1)]), append(1, (1, 1), log_of([1], 2)))
    assert node.last == 2


@MODES
@pytest.mark.parametrize("founders", [(1,), (1, 2, 3)])
def test_a_joiner_without_members_never_leads_alone_or_costs_the_leader_and_a_snapshot_heals_it(founders, asynchronous):
    cluster = Cluster(founders, async_storage_writes=asynchronous)
    leading = cluster.elect(1)
    joiner = cluster.hosts[4] = Host(config_of(4, MemoryStorage(), async_storage_writes=asynchronous))
    cluster.change(1, change("v4"))
    cluster.tick(30)
    cluster.tick(60, 4)
    assert (joiner.role, joiner.last, leading.role) == (Role.StateFollower, 0, Role.StateLeader)
    index, members = leading.raw.applied_state()
    leading.storage.create_snapshot(index, members, b"")
    leading.storage.compact(index)
    cluster.tick(30)
    cluster.propose(1, b"after")
    assert (joiner.raw.status().config.voters, joiner.data()) == ((*founders, 4), [b"after"])
