"""State digests: a member whose state diverges is reported once, and no other member is."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from hashlib import blake2b

import pytest
from host_cluster import Notebook
from virtual_cluster import Cluster, simulate
from virtual_hosts import address, play

from pyraft.host.membership import Members
from pyraft.host.replica.machine.digests import EVERY, Digests
from pyraft.host.replica.machine.state import ReplicaState
from raftpb import ConfState


class Digested(Notebook):
    """Says whether two of its kind are equal; writes down something else if told to."""

    def __init__(self, line: bytes = b"") -> None:
        super().__init__()
        self.line = line

    def digest(self) -> bytes:
        return blake2b(repr([self.line or line for line in self.lines]).encode(), digest_size=16).digest()


class Counting(Notebook):
    """Replies with a number of its own."""

    def __init__(self, first: int) -> None:
        super().__init__()
        self.lines = [b""] * first


def test_member_is_no_longer_reported_as_differing_once_a_later_digest_matches():
    digests = Digests()
    for index in (7, 8, 9):
        digests.add(index, b"a")
    for index, digest, differing in [(8, b"b", {2: 8}), (7, b"a", {2: 8}), (9, b"a", {})]:
        digests.compare(2, index, digest)
        assert digests.differing == differing


@pytest.mark.parametrize(
    ("events", "differing"),
    [
        pytest.param([(0, 8, b"a"), (2, 8, b"a"), (3, 8, b"a")], {}, id="equal"),
        pytest.param([(0, 8, b"a"), (2, 8, b"b"), (2, 8, b"b")], {2: 8}, id="one differs"),
        pytest.param([(2, 8, b"b"), (3, 8, b"a"), (0, 8, b"a")], {2: 8}, id="one differs and was faster"),
        pytest.param([(0, 8, b"a"), (0, 9, b"a"), (2, 9, b"b"), (2, 8, b"b")], {2: 9}, id="the first that is seen"),
        pytest.param([(0, 8, b"a"), (2, 7, b"b")], {}, id="one that was not computed here"),
        pytest.param(
            [(2, 8, b"b"), (2, 9, b"a"), (0, 8, b"a"), (0, 9, b"a")], {}, id="the last of those that are early"
        ),
    ],
)
def test_a_member_is_reported_once_if_its_digest_differs_at_the_same_index(
    events: list[tuple[int, int, bytes]], differing: dict[int, int]
) -> None:
    digests = Digests()
    new: list[int] = []
    for member, index, digest in events:
        if member == 0:
            new += digests.add(index, digest)
        elif digests.compare(member, index, digest):
            new.append(member)
    assert digests.differing == differing
    assert new == list(differing)
    for member in differing:
        digests.forget(member)
    assert digests.differing == {}


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda state: setattr(state, "members", Members(removed=frozenset({9}))), id="members"),
        pytest.param(lambda state: setattr(state, "members", Members(ConfState((1,)))), id="configuration"),
        pytest.param(lambda state: state.processes.register(1, 9), id="sessions of processes"),
        pytest.param(lambda state: state.clients.register(1, 9), id="sessions of clients"),
        pytest.param(lambda state: state.machine.lines.append(b"x"), id="the state machine"),
    ],
)
def test_the_digest_covers_members_sessions_and_the_state_machine(change: Callable[[ReplicaState], None]) -> None:
    one, other = ReplicaState(Digested()), ReplicaState(Digested())
    assert one.digest() == other.digest()
    change(other)
    assert one.digest() != other.digest()


@pytest.mark.parametrize(("kind", "is_equal"), [(Digested, True), (Notebook, False)])
def test_replies_affect_the_digest_only_if_the_state_machine_has_no_digest_method(kind, is_equal):
    one, other = ReplicaState(kind()), ReplicaState(kind())
    other.replies_crc = 1
    assert (one.digest() == other.digest()) == is_equal


@pytest.mark.parametrize("at", ["a membership change", "so many entries"])
@pytest.mark.parametrize("kind", [Digested, Counting], ids=["its state", "its replies"])
def test_a_member_with_a_nondeterministic_state_machine_is_reported_as_differing(
    at: str, kind: type[Notebook], caplog: pytest.LogCaptureFixture
) -> None:
    def machine(id: int) -> Notebook:
        if kind is Digested:
            return Digested(b"mine" if id == 3 else b"")
        return Counting(5 if id == 3 else 0)

    async def scenario() -> None:
        cluster = await Cluster.open(make_machine=machine)
        leader = await cluster.leader()
        await leader.group.propose(b"x")
        for round in range(2):
            if at == "a membership change":
                await leader.group.change(learners={10 + round: address(10 + round)})
            else:
                for _ in range(EVERY):
                    leader.group.driver.node.propose(b"")
                await leader.group.propose(b"x")
            await cluster.until(lambda: all(node.group.status().differing for node in cluster.nodes.values()))
        first = leader.group.status().differing.get(3, leader.group.status().differing.get(1, 0))
        assert first <= EVERY
        for node in cluster.nodes.values():
            assert node.group.status().differing == dict.fromkeys((1, 2) if node.id == 3 else (3,), first)
        await cluster.end()

    with caplog.at_level(logging.ERROR):
        simulate(scenario())
    said = [record.getMessage() for record in caplog.records if "differs from this one's" in record.getMessage()]
    assert len(said) == 4  # 1 and 2 say it of 3, and 3 of 1 and 2


def test_equal_states_have_equal_digests_in_status() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader = await cluster.leader()
        await leader.group.propose(b"x")
        await leader.group.change(learners={4: address(4)})
        for node in cluster.nodes.values():
            await node.group.read()
        known = {(node.group.status().digest_index, node.group.status().digest) for node in cluster.nodes.values()}
        assert len(known) == 1
        assert known.pop()[0] > 0
        await cluster.end()

    simulate(scenario())


class Outside(Digested):
    """Its lines outlive the process, and it skips the requests that it has."""

    def __init__(self) -> None:
        super().__init__()
        self.last_index = 0

    def reconnect(self):
        new = Outside()
        new.lines, new.last_index = self.lines, self.last_index
        return new

    async def apply(self, requests):
        await asyncio.sleep(0.5)
        super().apply([one for one in requests if one.index > self.last_index])
        self.last_index = max(self.last_index, requests[-1].index)
        return [b""] * len(requests)


async def restart_after_writes(hosts, machine, *, loses_power=False):
    """Make writes and a membership change, and restart node 3 with the state machine that `machine` returns."""
    await hosts.lead(1)
    for number in range(12):
        await hosts.propose(1)
        if number == 5:
            await hosts.on(1, hosts.group(1).change(learners={4: address(4)}))
    await asyncio.sleep(1)
    hosts.kill(3, loses_power=loses_power)
    hosts.make_notebook = machine
    await hosts.start(3, "main")
    await asyncio.sleep(15)


@pytest.mark.slow
@pytest.mark.parametrize("loses_power", [False, True])
@pytest.mark.parametrize("every", [1, EVERY])
def test_an_external_database_ahead_of_the_log_replay_is_not_reported_as_differing(
    every, loses_power, monkeypatch, caplog
):
    monkeypatch.setattr("pyraft.host.replica.applier.EVERY", every)

    async def scenario(hosts):
        hosts.make_notebook = Outside
        await hosts.start_all("main")
        await restart_after_writes(hosts, hosts.notebooks[3, "main"].reconnect, loses_power=loses_power)
        assert len({(hosts.group(id).status().digest_index, hosts.group(id).status().digest) for id in (1, 2, 3)}) == 1

    play(scenario)
    assert "differs" not in caplog.text


@pytest.mark.slow
def test_a_state_that_diverges_during_log_replay_is_reported_as_differing():
    async def scenario(hosts):
        hosts.make_notebook = Digested
        await hosts.start_all("main")
        await restart_after_writes(hosts, lambda: Digested(b"mine"))
        assert hosts.group(1).status().differing.keys() == {3}

    play(scenario)


@pytest.mark.slow
def test_restart_that_repairs_a_member_clears_its_mismatch_even_if_digests_cover_only_part_of_the_state(monkeypatch):
    monkeypatch.setattr("pyraft.host.replica.applier.EVERY", 4)

    class Partial(Outside):
        has_partial_digest = True

    async def scenario(hosts):
        hosts.make_notebook = Partial
        await hosts.start_all("main")
        hosts.notebooks[3, "main"].line = b"damaged"
        await restart_after_writes(hosts, Partial)
        assert hosts.group(1).status().differing == {}

    play(scenario)
