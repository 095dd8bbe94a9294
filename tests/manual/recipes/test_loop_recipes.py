"""Rules that the manual gives an own loop. Each is run through its fault, with and without being followed."""

import asyncio
import json
from random import Random

import pytest
import virtual_time
from raw_group import Group, Member

from examples import etcd_port
from pyraft import (
    NO_LIMIT,
    Config,
    ConfigError,
    Duties,
    MemoryStorage,
    MisuseError,
    NullLogger,
    Peer,
    RawNode,
    ReadyLoop,
    SnapshotStatus,
    aio,
)
from raftpb import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    EntryType,
    HardState,
    MessageType,
    Snapshot,
    SnapshotMetadata,
    decode_change,
)
from rafttest.record import Player, RecordingNode, read_segment

ADD, REMOVE = ConfChangeType.ConfChangeAddNode, ConfChangeType.ConfChangeRemoveNode


# -- ticks and request ids, on a ReadyLoop


class DrivenMember(Duties):
    """Counts requests, each once by its id. A proposal is only an id, and so is the context of a membership change."""

    def __init__(self, id, group):
        self.id, self.group, self.count, self.ids, log = id, group, 0, [], MemoryStorage()
        self.node = RawNode(Config(id=id, storage=log, random=Random(id), logger=NullLogger()))
        if id != 4:
            self.node.bootstrap([Peer(1), Peer(2), Peer(3)])
        self.driven = group.loop.add(self.node, log, self)

    def channel(self, to):
        return self.group.in_flight.extend

    def is_new(self, id):
        if id.decode() in self.ids:
            return False
        self.ids.append(id.decode())
        return True

    def apply(self, entries):
        self.count += sum(self.is_new(entry.data) for entry in entries if entry.data)

    def allows_change(self, entry):
        id = decode_change(entry).context
        return not id or self.is_new(id)

    def restore(self, snapshot):
        self.count, self.ids = json.loads(snapshot.data)


class DrivenGroup:
    """Node 1 leads nodes 2 and 3. Node 4 is not a member yet."""

    def __init__(self):
        self.loop, self.in_flight = ReadyLoop(), []
        self.members = {id: DrivenMember(id, self) for id in (1, 2, 3, 4)}
        self.leader = self.members[1]
        self.loop.run()
        self.leader.node.campaign()
        self.wait()

    def turn(self):
        """Each member handles the messages of the last turn, then its Readys, and then gets a tick."""
        messages, self.in_flight[:] = list(self.in_flight), []
        for m in messages:
            self.members[m.to].driven.receive([m])
        self.loop.run()
        self.loop.tick()

    def wait(self):
        for _ in range(15):
            self.turn()


@pytest.mark.parametrize(("ticks", "stays"), [(1, True), (30, False)])
def test_leader_outlasts_a_slow_apply_only_if_the_missed_ticks_count_as_one(ticks, stays):
    """ready.md, "Tick the node". Two calls of `apply` in a row block each member's loop for 30 intervals each."""
    group = DrivenGroup()
    for _ in range(2):
        group.loop.tick(ticks)
        group.loop.run()
    group.turn()
    assert (group.leader.node.basic_status().soft_state.leader == 1) is stays


@pytest.mark.parametrize(("has_ids", "counts"), [(True, [1, 1, 1, 1]), (False, [1, 1, 1, 2])])
def test_retry_counts_once_on_a_restored_member_only_if_the_snapshot_has_the_request_ids(has_ids, counts):
    """ready.md, where it says that retries reuse an id."""
    group = DrivenGroup()
    leader = group.leader
    leader.node.propose(b"request")
    group.wait()
    snapshot = json.dumps([leader.count, leader.ids if has_ids else []]).encode()
    leader.driven.make_snapshot(snapshot)
    leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4))
    group.wait()
    leader.driven.make_snapshot(snapshot)
    group.wait()
    leader.node.propose(b"request")
    group.wait()
    assert [member.count for member in group.members.values()] == counts


@pytest.mark.parametrize(("id", "voters"), [(b"request", (1, 2, 3, 4)), (b"", (1, 2, 3))])
def test_duplicate_of_a_forwarded_membership_change_undoes_a_later_one_unless_it_has_an_id(id, voters):
    """own-io.md, rule 6 for a transport."""
    group = DrivenGroup()
    group.members[2].node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddLearnerNode, 4, context=id))
    group.loop.run()
    (forwarded,) = (m for m in group.in_flight if m.type is MessageType.MsgProp)
    group.wait()
    group.leader.node.propose_conf_change(ConfChange(ConfChangeType.ConfChangeAddNode, 4))
    group.wait()
    group.in_flight.append(forwarded)
    group.wait()
    assert group.leader.driven.conf_state.voters == voters


# -- members and transports, on RawNodes


@pytest.mark.parametrize("waits_for_the_end", [True, False])
def test_removed_voters_may_stop_only_after_the_joint_configuration(waits_for_the_end):
    """ready.md, "Remove a member". Nodes 2 and 3 miss a few messages during the change."""
    group = Group()
    for id in (4, 5):
        group[id] = Member(id)
        group.change(ConfChangeType.ConfChangeAddLearnerNode, id)
    changes = [ConfChangeSingle(kind, id) for kind, id in ((ADD, 4), (ADD, 5), (REMOVE, 2), (REMOVE, 3))]
    group[1].node.propose_conf_change(ConfChangeV2(changes))
    while not group[1].is_joint:
        group.turn()
    group.apart = {2, 3}
    group.wait(3)
    assert all(group[id].is_joint for id in (1, 4, 5))
    if waits_for_the_end:
        group.apart = set()
        group.wait()
    del group[2], group[3]
    group.elect_and_write()
    assert bool(group[4].state) is waits_for_the_end


@pytest.mark.parametrize(("peers", "state"), [((), [b"old"]), ((4,), [b"4"])])
def test_replacement_gets_the_data_only_without_bootstrap(peers, state):
    """ready.md, "Recover from a lost disk"."""
    group = Group()
    group.write(b"old")
    del group[3]
    group.change(REMOVE, 3)
    group[4] = Member(4, peers=peers)
    group.wait(30)
    if group[4].leads:
        group.write(b"4", at=4)
    group.change(ADD, 4)
    assert group[4].state == state


@pytest.mark.parametrize("applies_all", [True, False])
def test_rebuilt_cluster_has_the_last_write_only_if_the_survivor_applies_its_whole_log(applies_all):
    """own-loop.md, "Back up, restore and recover". Nodes 1 and 3 are lost just after the leader's answer."""
    group = Group()
    group[1].node.propose(b"acknowledged")
    while not group[1].state:
        group.turn()
    old = group[2].log
    last = old.last_index() if applies_all else old.initial_state()[0].commit
    data = b" ".join(entry.data for entry in old.entries(1, last + 1, NO_LIMIT) if entry.type is EntryType.EntryNormal)
    group.clear()
    for id in (4, 5, 6):
        log = MemoryStorage()
        log.apply_snapshot(Snapshot(data, SnapshotMetadata(ConfState((4, 5, 6)), index=last, term=2)))
        log.set_hard_state(HardState(2, 0, last))
        group[id] = Member(id, log)
    group.elect_and_write()
    assert [member.state[:-1] for member in group.values()] == [[b"acknowledged"] if applies_all else []] * 3
    assert group[4].state


@pytest.mark.parametrize("disk", ["whole", "behind", "empty"])
def test_member_that_returns_under_its_id_keeps_a_write_only_with_all_that_it_has_acknowledged(disk):
    """The disk is behind if a loop sends before it syncs (performance.md). It is empty after a first start
    that is stated falsely, or a change of language that leaves the storage out (differences.md).
    """
    group = Group()
    behind = MemoryStorage()
    behind.append(group[2].log.entries(1, group[2].log.last_index() + 1, NO_LIMIT))
    behind.set_hard_state(group[2].log.initial_state()[0])
    group.apart = {3}
    group.write(b"acknowledged")
    assert group[1].state
    group[2] = Member(2, peers=(1, 2, 3)) if disk == "empty" else Member(2, group[2].log if disk == "whole" else behind)
    group.apart = {1}
    group.elect_and_write()
    assert group[3].state
    assert (b"acknowledged" in group[3].state) is (disk == "whole")


@pytest.mark.parametrize(("keeps_counting", "value"), [(True, b"newer"), (False, b"late")])
def test_late_write_is_refused_only_if_versions_outlast_a_deletion(keeps_counting, value):
    """ready.md, on late writes. A write is a version and a value, which is empty for a deletion."""
    group = Group()

    def stored():
        version, value = 0, b""
        for write in group[1].state:
            if write[0] == version:
                value = write[1:]
                version = version + 1 if value or keeps_counting else 0
        return bytes([version]), value

    group.write(stored()[0] + b"first")
    group[2].node.propose(stored()[0] + b"late")
    delayed = list(group[2].work())
    group.write(stored()[0])
    group.write(stored()[0] + b"newer")
    group.in_flight += delayed
    group.wait()
    assert len(group[1].state) == 4
    assert stored()[1] == value


@pytest.mark.parametrize("index", [1, 0])
def test_later_member_waits_for_a_snapshot_even_if_the_first_one_has_index_0(index):
    """differences.md, "Port a program that uses Node"."""
    group = Group()
    group.in_flight = []
    for id in (1, 2, 3):
        log = MemoryStorage()
        log.apply_snapshot(Snapshot(metadata=SnapshotMetadata(ConfState((1, 2, 3)), index=index, term=index)))
        log.set_hard_state(HardState(index, 0, index))
        group[id] = Member(id, log)
    group[1].node.campaign()
    group.wait()
    group[4] = Member(4)
    group.change(ADD, 4)
    group[1].log.create_snapshot(*group[1].node.applied_state(), b"")
    group[1].node.report_snapshot(4, SnapshotStatus.SnapshotFailure)  # The first one did not list node 4.
    group.wait()
    group.apart = {4}
    group.elect_and_write()
    assert group[1].state == [b"1"]
    assert group[4].node.status().config.conf_state().voters == ((1, 2, 3, 4) if index else ())
    assert group[4].state == []

    group[1].log.create_snapshot(*group[1].node.applied_state(), b"1")
    group[1].log.compact(group[1].log.snapshot().metadata.index)
    group.apart = set()
    group.wait()
    assert group[4].node.status().config.conf_state().voters == (1, 2, 3, 4)
    assert group[4].state == [b"1"]


def test_loop_that_queues_its_membership_changes_for_later_is_refused_at_the_first():
    """As a program that is ported from etcd may do."""
    group, queue = Group(), []
    group[1].apply_change = queue.append
    with pytest.raises(MisuseError, match="apply_conf_change"):
        group.change(ADD, 4)
    group[1].node.apply_conf_change(*queue)
    group[1].node.advance()
    assert group[1].node.applied_state()[1].voters == (1, 2, 3, 4)


def test_conf_state_is_demanded_while_the_snapshot_has_no_members_and_refused_once_it_has_others():
    """The first snapshot lacks its members, and the group then grows."""
    group, founders = Group(), ConfState((1, 2, 3))
    log = group[2].log
    log.create_snapshot(group[2].node.status().applied, ConfState(), b"")
    with pytest.raises(ConfigError, match="conf_state"):
        Member(2, log)
    group[2] = Member(2, log, conf_state=founders)

    group[4] = Member(4)
    group.change(ADD, 4)
    log.create_snapshot(*group[2].node.applied_state(), b"")
    with pytest.raises(ConfigError, match="conf_state"):
        Member(2, log, conf_state=founders)
    assert Member(2, log).node.status().config.conf_state().voters == (1, 2, 3, 4)


@pytest.mark.parametrize(("reaches_peers", "count"), [(False, 1), (True, 2)])
def test_recorded_readies_repeat_a_write_if_their_messages_reach_the_peers(reaches_peers, count, tmp_path):
    """The warning of `Player.handed_out`."""
    group = Group()
    recorder = group[2].node = RecordingNode(group[2].node.config, tmp_path)
    group[2].apply_change = recorder.apply_conf_change
    group.wait()
    group.write(b"pay", at=2)
    recorder.close()

    class Sender(Player):
        def handed_out(self, made):
            if reaches_peers:
                group.in_flight += made.messages

    (segment,) = tmp_path.iterdir()
    assert Sender(read_segment(segment)).play() is None
    group.wait()
    assert group[1].state == [b"pay"] * count


# -- a port from etcd


async def started_port():
    """Return a server of etcd_port.py that has applied one command."""
    log = MemoryStorage()
    server = etcd_port.Server(aio.start_node(Config(id=1, storage=log), [Peer(1)]), log)
    await etcd_port.propose(server, b"x = 1")
    assert await etcd_port.read(server) == [b"x = 1"]
    return server


def test_etcd_port_reads_its_writes_before_and_after_a_restart(capsys):
    virtual_time.run(etcd_port.main())
    assert capsys.readouterr().out == "first run: [b'x = 1']\nafter the restart: [b'x = 1', b'x = 2']\n"


def test_etcd_port_keeps_its_state_when_it_restarts_after_a_snapshot():
    async def scenario():
        server = await started_port()
        log = server.storage
        log.create_snapshot(*server.node.node.applied_state(), b"\n".join(server.state))
        await server.stop()
        server = etcd_port.Server(aio.restart_node(Config(id=1, storage=log)), log)
        state = await etcd_port.read(server)
        await server.stop()
        return state

    assert virtual_time.run(scenario()) == [b"x = 1"]


def test_etcd_port_takes_no_proposal_after_a_failed_write():
    def fail(_):
        raise OSError("the disk is full")

    async def scenario():
        server = await started_port()
        server.persist = fail
        await etcd_port.propose(server, b"x = 2")
        await asyncio.sleep(1)
        with pytest.raises(aio.NodeStoppedError):
            await etcd_port.propose(server, b"x = 3")
        with pytest.raises(OSError, match="the disk is full"):
            await server.stop()

    virtual_time.run(scenario())
