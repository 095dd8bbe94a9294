"""`pyraft.aio`: starting, Readys, ticks, membership, failure and stopping, as the channels of Go's node.go promise."""

from __future__ import annotations

import asyncio
import logging
import pickle
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
from aio_group import Group, apply_changes, config_of, group_of, keep, settle, take
from virtual_time import run

from pyraft import (
    CampaignRefusal,
    ConfChangeError,
    MemoryStorage,
    MisuseError,
    NodeFailedError,
    Peer,
    PeerNotFoundError,
    ProgressState,
    Role,
    SnapshotStatus,
    TransferRefusal,
)
from pyraft.aio import Node, NodeStoppedError, join_node, restart_node, start_node
from pyraft.io.nodes import storage_of
from raftpb import EntryType, decode_change, encode_conf_change
from raftpb.confchange import ConfChange
from raftpb.enums import (
    ADD_LEARNER_NODE,
    ADD_NODE,
    MSG_HEARTBEAT,
    MSG_HEARTBEAT_RESP,
    MSG_STORAGE_APPEND,
    MSG_STORAGE_APPLY,
    REMOVE_NODE,
)
from raftpb.message import ConfState, Entry, HardState, Message, Snapshot, SnapshotMetadata
from rafttest.record import RecordingNode

ALL = [Peer(1), Peer(2), Peer(3)]


def used() -> MemoryStorage:
    """The log of a node that has been started before."""
    storage = MemoryStorage()
    storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState([1, 2, 3]), 1, 1)))
    storage.set_hard_state(HardState(1, 0, 1))
    return storage


# -- starting


@pytest.mark.parametrize(
    ("start", "instead"),
    [
        pytest.param(lambda: start_node(config_of(1), []), "join_node|restart_node", id="found without peers"),
        pytest.param(lambda: start_node(config_of(1, used()), ALL), "restart_node", id="found on a log"),
        pytest.param(lambda: restart_node(config_of(1)), "start_node|join_node", id="restart on nothing"),
        pytest.param(lambda: join_node(config_of(1, used())), "restart_node", id="join with a log"),
    ],
)
def test_misusing_start_restart_or_join_node_raises_an_error_naming_the_right_function(
    start: Callable[[], Node], instead: str
) -> None:
    with pytest.raises(MisuseError) as error:
        start()
    for name in instead.split("|"):
        assert f"{name}()" in str(error.value)


def test_restarted_node_reapplies_its_log_and_applies_new_entries() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            await group.elect(1)
            await group[1].propose(b"before")
            await settle()
            await group[3].stop()
            storage = group.servers[3].storage
            again = group.add(restart_node(config_of(3, storage)), storage)
            await group[1].propose(b"after")
            await settle()
            assert again.applied == [b"before", b"after"]
            assert again.conf_state.voters == (1, 2, 3)

    run(scenario())


def test_joining_node_receives_earlier_entries_and_the_membership() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            await group.elect(1)
            await group[1].propose(b"before")
            storage = MemoryStorage()
            newcomer = group.add(join_node(config_of(4, storage)), storage)
            await group[1].propose_conf_change(ConfChange(ADD_NODE, 4))
            await settle()
            group[1].tick()
            await settle()
            assert newcomer.applied == [b"before"]
            assert newcomer.conf_state == group.servers[1].conf_state
            assert newcomer.conf_state.voters == (1, 2, 3, 4)

    run(scenario())


# -- readyc, advancec


def test_ready_blocks_until_the_node_has_work() -> None:
    async def scenario() -> None:
        node = start_node(config_of(1), ALL)
        first = await take(node)
        assert len(first.committed_entries) == 3
        node.advance()
        waiting = asyncio.create_task(node.ready())
        await settle()
        assert not waiting.done()
        node.campaign()
        assert (await waiting).soft_state is not None

    run(scenario())


def test_next_ready_waits_for_advance_and_batches_pending_proposals() -> None:
    async def scenario() -> None:
        storage = MemoryStorage()
        node = start_node(config_of(1, storage), [Peer(1)])
        await take(node)
        node.advance()
        node.campaign()
        while node.status().soft_state.role is not Role.StateLeader:
            keep(storage, await node.ready())
            node.advance()
        await take(node)
        waiting = asyncio.create_task(node.ready())
        await node.propose(b"one")
        await settle()
        await node.propose(b"two")
        await settle()
        assert not waiting.done(), "the last one is not done yet"
        node.advance()
        assert [entry.data for entry in (await waiting).entries] == [b"one", b"two"]

    run(scenario())


def test_a_ready_call_blocked_by_a_missing_advance_call_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        node = start_node(config_of(1, logger=logging.getLogger("test")), ALL)
        await take(node)
        node.tick(20)
        assert "advance()" not in caplog.text, "nobody waits for the next one yet"
        waiting = asyncio.create_task(node.ready())
        await settle()
        for _ in range(30):
            node.tick()
        assert caplog.text.count("ready() waits for advance()") == 1
        node.advance()
        node.campaign()
        await waiting
        waiting = asyncio.create_task(node.ready())
        await settle()
        node.tick(10)
        assert caplog.text.count("ready() waits for advance()") == 2
        waiting.cancel()

    run(scenario())


def test_cancelled_ready_call_does_not_consume_the_ready() -> None:
    async def scenario() -> None:
        node = start_node(config_of(1), ALL)
        await take(node)
        node.advance()
        waiting = asyncio.create_task(node.ready())
        await settle()
        node.campaign()  # wakes the task
        waiting.cancel()
        await settle()
        assert waiting.cancelled()
        assert (await node.ready()).soft_state is not None

    run(scenario())


def test_concurrent_ready_call_from_a_second_task_is_refused() -> None:
    async def scenario() -> None:
        node = join_node(config_of(1))
        waiting = asyncio.create_task(node.ready())
        await settle()
        with pytest.raises(MisuseError, match="another task"):
            await node.ready()
        assert not waiting.done()
        waiting.cancel()

    run(scenario())


def test_advance_without_a_ready_is_refused() -> None:
    async def scenario() -> None:
        node = start_node(config_of(1), ALL)
        with pytest.raises(MisuseError, match="without a Ready"):
            node.advance()
        await node.ready()

    run(scenario())


def test_async_storage_writes_apply_proposals_without_advance() -> None:
    async def scenario() -> None:
        storage = MemoryStorage()
        node = start_node(config_of(1, storage, async_storage_writes=True), [Peer(1)])
        applied: list[bytes] = []

        async def serve() -> None:
            while True:
                for request in (await node.ready()).messages:
                    if request.type is MSG_STORAGE_APPEND:
                        storage.append(request.entries)
                        storage.set_hard_state(HardState(request.term, request.vote, request.commit))
                    else:
                        assert request.type is MSG_STORAGE_APPLY
                        apply_changes(node, request.entries)
                        applied.extend(entry.data for entry in request.entries if entry.term > 1 and entry.data)
                    asyncio.get_running_loop().call_later(0.1, answer, request.responses)

        def answer(responses: list[Message]) -> None:
            for response in responses:
                node.step_storage(response)

        serving = asyncio.create_task(serve())
        await settle()
        node.campaign()
        await node.propose(b"one")
        await node.propose(b"two")
        await settle()
        assert applied == [b"one", b"two"]
        with pytest.raises(MisuseError, match="async_storage_writes"):
            node.advance()
        await node.stop()
        with pytest.raises(NodeStoppedError):
            await serving

    run(scenario())


# -- tickc, recvc, confc, and the calls that only pass through


def test_ticks_trigger_a_campaign_even_while_a_ready_awaits_advance() -> None:
    """Ticks must take effect even while the application is still handling a Ready. This differs from etcd raft, where
    ticks wait in a channel and are dropped when it is full.
    """

    async def scenario() -> None:
        node = start_node(config_of(1), ALL)
        await take(node)
        node.advance()
        await node.step(Message(MSG_HEARTBEAT, 1, 2, 2))
        await node.ready()
        for _ in range(200):
            node.tick()
        assert node.status().soft_state.role is Role.StatePreCandidate

    run(scenario())


def test_refused_step_raises_and_leaves_the_node_usable() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            with pytest.raises(PeerNotFoundError):
                await group[1].step(Message(MSG_HEARTBEAT_RESP, 1, 9, 1))
            await group.elect(1)

    run(scenario())


def test_removing_the_last_voter_raises_and_leaves_the_node_usable() -> None:
    async def scenario() -> None:
        storage = MemoryStorage()
        storage.apply_snapshot(Snapshot(b"", SnapshotMetadata(ConfState([1]), 1, 1)))
        storage.append([Entry(EntryType.EntryConfChange, 1, 2, encode_conf_change(ConfChange(REMOVE_NODE, 1)))])
        storage.set_hard_state(HardState(1, 0, 2))
        node = restart_node(config_of(1, storage))
        with pytest.raises(ConfChangeError):
            await take(node)
        node.advance()
        assert node.campaign() is None

    run(scenario())


def test_calls_that_prove_a_mistake_are_refused_and_leave_the_node_usable() -> None:
    async def scenario() -> None:
        node = start_node(config_of(1), ALL)
        first = await node.ready()
        with pytest.raises(MisuseError, match="apply_conf_change"):
            node.advance()
        apply_changes(node, first.committed_entries)
        with pytest.raises(MisuseError, match="confirmed as saved"):
            node.advance()
        keep(storage_of(node), first)
        node.advance()
        with pytest.raises(MisuseError, match="no committed membership change"):
            node.apply_conf_change(ConfChange(REMOVE_NODE, 2))
        with pytest.raises(ValueError, match="empty"):  # at once, although there is no leader
            await node.propose(b"")
        with pytest.raises(ConfChangeError, match="node_id"):
            await node.propose_conf_change(ConfChange(REMOVE_NODE, id=2))
        assert node.campaign() is None
        assert (await node.ready()).soft_state is not None

    run(scenario())


class Meddler:
    """A logger that calls the node which it is called by."""

    def __init__(self) -> None:
        self.node: Node | None = None
        self.refused = 0

    def debug(self, text: str, *values: object) -> None:
        if self.node is not None:
            with pytest.raises(MisuseError, match="callback"):
                self.node.tick()
            self.refused += 1

    info = warning = error = debug


def test_refused_reentrant_call_does_not_fail_a_waiting_proposal() -> None:
    async def scenario() -> None:
        logger = Meddler()
        node = start_node(config_of(1, logger=logger), ALL)
        await take(node)
        node.advance()
        waiting = asyncio.create_task(node.propose(b"a"))
        await settle()
        logger.node = node
        node.campaign()
        assert logger.refused > 0
        await node.step(Message(MSG_HEARTBEAT, 1, 2, 2))
        await waiting

    run(scenario())


def test_async_node_carries_out_campaign_transfer_leader_report_unreachable_and_forget_leader() -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            await group.elect(1)
            await group[1].propose_conf_change(ConfChange(ADD_LEARNER_NODE, 4))
            await settle()
            assert group[1].campaign() is CampaignRefusal.ALREADY_LEADER
            assert group[1].transfer_leader(4) is TransferRefusal.LEARNER
            group[1].report_unreachable(2)
            assert group[1].status().progress[2].state is ProgressState.StateProbe
            group[1].report_snapshot(4, SnapshotStatus.SnapshotFailure)
            group[2].forget_leader()
            assert group[2].status().soft_state.leader == 0
            assert group[1].transfer_leader(3) is None
            await settle()
            assert group[3].status().soft_state.leader == 3

    run(scenario())


def test_async_node_produces_a_ready_when_it_wraps_a_recording_node_instead_of_a_raw_node(tmp_path: Path) -> None:
    async def scenario() -> None:
        config = config_of(1)
        recorder = RecordingNode(config, tmp_path, clock=lambda: 0.0)
        recorder.bootstrap(ALL)
        node = Node(config, recorder)
        assert len((await node.ready()).committed_entries) == 3
        recorder.close()

    run(scenario())


class Client:
    """A task that calls whatever it likes, and gives most calls up after a while."""

    def __init__(self, name: int, group: Group, random: Random) -> None:
        self.name = name
        self.group = group
        self.random = random
        self.proposed: list[bytes] = []

    async def play(self) -> None:
        for number in range(30):
            node = self.group[self.random.randint(1, 3)]
            word = b"%d.%d" % (self.name, number)
            with suppress(TimeoutError):
                async with asyncio.timeout(self.random.uniform(0, 3)):
                    await self._call(node, word)
            await asyncio.sleep(self.random.uniform(0, 0.5))

    async def _call(self, node: Node, word: bytes) -> None:
        choice = self.random.random()
        if choice < 0.7:
            self.proposed.append(word)
            await node.propose(word)
        elif choice < 0.8:
            await node.read_index(word)
        elif choice < 0.9:
            node.transfer_leader(self.random.randint(1, 3))
        else:
            self.group.cut = {self.random.randint(1, 3)} if self.random.random() < 0.5 else set()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_nodes_apply_identical_entries_under_concurrent_random_calls(seed: int) -> None:
    async def scenario() -> None:
        async with group_of(3) as group:
            clients = [Client(name, group, Random(f"{seed} {name}")) for name in range(8)]
            playing = asyncio.gather(*(client.play() for client in clients))
            while not playing.done():
                await asyncio.sleep(0.1)
                for id in (1, 2, 3):
                    group[id].tick()
            await playing
            group.cut = set()
            last = asyncio.create_task(group[seed % 3 + 1].propose(b"last"))
            for _ in range(60):
                await settle()
                for id in (1, 2, 3):
                    group[id].tick()
            await last
            first, second, third = (server.applied for server in group.servers.values())
            assert first == second == third
            assert first[-1] == b"last"
            assert len(set(first)) == len(first) > 50
            assert set(first) <= {b"last"}.union(*(client.proposed for client in clients))

    run(scenario())


# -- stop, done, status

WAITING: dict[str, Callable[[Node], Coroutine[Any, Any, object]]] = {
    "propose": lambda node: node.propose(b"a"),
    "propose_conf_change": lambda node: node.propose_conf_change(ConfChange(ADD_NODE, 4)),
    "read_index": lambda node: node.read_index(b"a"),
    "ready": lambda node: node.ready(),
}
each_that_waits = pytest.mark.parametrize("name", WAITING)


@each_that_waits
def test_stop_fails_waiting_calls_with_node_stopped_error(name: str) -> None:
    async def scenario() -> None:
        node = start_node(config_of(1), ALL)
        await node.ready()
        waiting = asyncio.create_task(WAITING[name](node))
        await settle()
        assert not waiting.done()
        await node.stop()
        assert waiting.done(), "no call is under way any more when stop returns"
        with pytest.raises(NodeStoppedError):
            await waiting

    run(scenario())


AFTERWARDS: dict[str, Callable[[Node], object]] = {
    "advance": lambda node: node.advance(),
    "apply_conf_change": lambda node: node.apply_conf_change(None),
    "campaign": lambda node: node.campaign(),
    "forget_leader": lambda node: node.forget_leader(),
    "report_snapshot": lambda node: node.report_snapshot(2, SnapshotStatus.SnapshotFinish),
    "report_unreachable": lambda node: node.report_unreachable(2),
    "tick": lambda node: node.tick(),
    "transfer_leader": lambda node: node.transfer_leader(2),
}


def test_stopped_node_refuses_calls_but_still_reports_status() -> None:
    async def scenario() -> None:
        node = start_node(config_of(1), ALL)
        await node.stop()
        await node.stop()
        with pytest.raises(NodeStoppedError, match="restart_node"):
            await node.step(Message(MSG_HEARTBEAT, 1, 2, 2))
        for wait in WAITING.values():
            with pytest.raises(NodeStoppedError):
                await wait(node)
        for call in AFTERWARDS.values():
            with pytest.raises(NodeStoppedError):
                call(node)
        assert node.status().last_index == 3

    run(scenario())


def test_node_stopped_error_survives_pickling() -> None:
    assert str(pickle.loads(pickle.dumps(NodeStoppedError()))) == str(NodeStoppedError())


# -- a node that fails


class BreakingStorage:
    """A log whose entries can be read no more from the moment that `is_broken` is set."""

    def __init__(self) -> None:
        self.log = MemoryStorage()
        self.is_broken = False
        self.initial_state = self.log.initial_state
        self.term = self.log.term
        self.first_index = self.log.first_index
        self.last_index = self.log.last_index
        self.snapshot = self.log.snapshot

    def entries(self, low: int, high: int, max_size: int) -> list[Entry]:
        if self.is_broken:
            raise OSError("the disk is gone")
        return self.log.entries(low, high, max_size)


@pytest.mark.slow
@each_that_waits
def test_storage_failure_fails_waiting_calls_with_node_failed_error(name: str) -> None:
    async def scenario() -> None:
        storage = BreakingStorage()
        keep(storage.log, await start_node(config_of(1, storage), ALL).ready())
        node = restart_node(config_of(1, storage))
        for entry in (await node.ready()).committed_entries:
            node.apply_conf_change(decode_change(entry))
        waiting = asyncio.create_task(WAITING[name](node))
        await settle()
        assert not waiting.done()
        storage.is_broken = True
        with pytest.raises(OSError, match="the disk is gone"):
            node.campaign()  # looks for membership changes that are not applied yet
        with pytest.raises(NodeFailedError, match="the disk is gone"):
            await waiting
        with pytest.raises(NodeFailedError):
            node.tick()
        with pytest.raises(NodeFailedError):
            await WAITING[name](node)
        assert node.status().id == 1
        await node.stop()

    run(scenario())
