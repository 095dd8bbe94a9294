"""Sessions: each request is applied once, whatever copies of it the log holds, and a retry gets the first reply."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import cache
from itertools import count

import pytest
from host_cluster import Notebook
from hypothesis import given
from hypothesis import strategies as st
from virtual_cluster import Cluster, simulate

from pyraft.host.base.client_number import ClientNumber
from pyraft.host.base.requests import Batch, Item, Kind, Registration
from pyraft.host.base.sessions import MAX_REPLIES, MAX_REPLY_BYTES, Outcome, Refusal, Sessions
from pyraft.host.errors import SessionExpiredError, TermChangedError
from pyraft.host.options import GroupOptions
from pyraft.host.replica.machine.state import Decided, Registered, ReplicaState
from pyraft.host.replica.requests.outbox import MAX_PROCESSES
from pyraft.host.snapshots.store import SnapshotStore
from raftpb import Entry, Message, MessageType

FEW = GroupOptions(snapshot_entries=20, catch_up_entries=5, slow_follower_bytes=0)


class Member:
    """The state of one member, and what it is told."""

    def __init__(self) -> None:
        self.notebook = Notebook()
        self.state = ReplicaState(self.notebook)
        self._index = count(1)

    def apply(self, *requests: Registration | Batch, term: int = 1) -> list[Decided | Registered]:
        """Apply one entry for each of `requests`, in one run."""
        return self.state.apply_requests(
            [Entry(term=term, index=next(self._index), data=one.encode()) for one in requests]
        )

    def register(self, keep: int = 10) -> int:
        """Return the session of a new process."""
        (registered,) = self.apply(Registration(1, 7, keep))
        assert isinstance(registered, Registered)
        return registered.session

    def register_client(self, process: int, number: int, keep: int = 10) -> int:
        """Return the session of a new client."""
        return int.from_bytes(self.ask(process, Item(number, keep.to_bytes(4), Kind.REGISTER_CLIENT)))  # type: ignore[arg-type]

    def ask(self, process: int, item: Item, low: int = 0, term: int = 1) -> Outcome | None:
        """Apply an entry with one request; return what became of it, None if nothing did."""
        (decided,) = self.apply(Batch(process, low, [item]), term=term)
        assert isinstance(decided, Decided)
        return dict(decided.outcomes()).get(item.number)

    def restart(self) -> None:
        """Go on from a snapshot."""
        store = SnapshotStore()
        snapshot = self.state.capture(1).write(store, 1)
        notebook = Notebook()
        state = ReplicaState(notebook)
        with store.open(1, snapshot) as reader:
            state.install_snapshot(state.restore(reader))
        assert state.digest() == self.state.digest()
        self.state, self.notebook = state, notebook


# -- decided by the log


def test_duplicate_batch_is_not_applied_again() -> None:
    member = Member()
    process = member.register()
    batch = Batch(process, 1, [Item(1, b"a"), Item(2, b"b")])
    assert member.ask(process, Item(1, b"a")) == b"1"
    member.apply(batch, batch)
    member.apply(batch)
    assert member.notebook.lines == [b"a", b"b"]
    member.ask(process, Item(3, b"c"), low=3)  # nobody waits for 1 and 2 any more
    member.apply(batch)
    assert member.notebook.lines == [b"a", b"b", b"c"]


@pytest.mark.parametrize("together", ["one entry", "one run of entries", "two runs"])
def test_two_attempts_of_a_client_request_are_applied_once_and_get_the_same_reply(together: str) -> None:
    member = Member()
    first, second = member.register(), member.register()
    client = member.register_client(first, 1)
    attempts = [Item(2, b"x", client=ClientNumber(client, 1)), Item(3, b"x", client=ClientNumber(client, 1))]
    if together == "one entry":
        decided = member.apply(Batch(first, 0, attempts))
    elif together == "one run of entries":
        decided = member.apply(Batch(first, 0, attempts[:1]), Batch(second, 0, attempts[1:]))
    else:
        decided = member.apply(Batch(first, 0, attempts[:1])) + member.apply(Batch(second, 0, attempts[1:]))
    replies = [outcome for one in decided if isinstance(one, Decided) for outcome in one.outcomes()]
    assert replies == [(2, b"1"), (3, b"1")]
    assert member.notebook.lines == [b"x"]


def test_digest_of_cached_replies_is_the_same_whether_entries_are_applied_singly_or_together() -> None:
    members = [Member(), Member()]
    for member, size in zip(members, (1, 2), strict=True):
        process = member.register()
        batches = [Batch(process, 1, [Item(1, b"x")]), Batch(process, 2, [Item(2, b"y")])]
        for start in range(0, 2, size):
            member.apply(*batches[start : start + size])
    assert members[0].state.digest() == members[1].state.digest()


def test_reply_recorded_after_one_snapshot_is_in_the_next_snapshot() -> None:
    member = Member()
    process = member.register()
    client = member.register_client(process, 1)
    before = member.state.clients.encode()
    member.ask(process, Item(2, b"x", client=ClientNumber(client, 1)))
    after = member.state.clients.encode()
    assert after != before
    again, _ = Sessions.decode(b"".join(after))
    known = again.find(client)
    assert known is not None
    assert known.outcomes == {1: b"1"}


def test_request_of_an_unknown_client_is_refused_and_creates_no_session() -> None:
    member = Member()
    process = member.register()
    digest = member.state.digest
    assert member.ask(process, Item(1, b"x", client=ClientNumber(99, 1))) is Refusal.SESSION_EXPIRED
    before = digest()
    assert member.ask(process, Item(1, b"x", client=ClientNumber(99, 1))) is None
    assert digest() == before
    assert member.notebook.lines == []
    assert len(member.state.clients) == 0


def test_least_recently_used_sessions_are_evicted_and_stay_expired() -> None:
    member = Member()
    first, second = member.register(keep=2), member.register(keep=2)
    late = Batch(second, 0, [Item(1, b"late")])
    assert member.ask(first, Item(1, b"x")) == b"1"  # it is not silent
    third = member.register(keep=2)
    assert len({first, second, third}) == 3
    (decided,) = member.apply(late)
    assert decided == Decided(second, None, [])
    member.restart()
    assert member.apply(late) == [Decided(second, None, [])]
    assert member.notebook.lines == [b"x"]
    clients = [member.register_client(first, number, keep=2) for number in (2, 3)]
    assert member.ask(first, Item(4, b"y", client=ClientNumber(clients[0], 1))) == b"2"
    clients.append(member.register_client(first, 5, keep=2))
    outcomes = [member.ask(first, Item(10 + one, b"z", client=ClientNumber(one, 2))) for one in clients]
    assert outcomes == [b"3", Refusal.SESSION_EXPIRED, b"4"]


def test_reply_byte_limit_evicts_the_least_recently_used_sessions_first() -> None:
    sessions = Sessions()
    for number in (1, 2, 3):
        sessions.register(number, 10)
        last = sessions.use(number)
        assert last is not None
        last.outcomes.update({request: bytes(100) for request in range(10)})
    assert last is not None
    size = last.size()
    sessions.encode()
    assert last.size() == size, "it does not depend on when the last snapshot was made"
    sessions.limit_bytes(2 * size)
    assert [sessions.find(number) is not None for number in (1, 2, 3)] == [False, True, True]
    sessions.limit_bytes(size // 2)
    assert sessions.find(2) is None
    assert sorted(last.outcomes) == [5, 6, 7, 8, 9]


def test_client_registrations_at_one_index_with_different_nonces_get_different_sessions() -> None:
    """A client gets its session id by registering through a log entry. A cluster restored from a backup reuses log
    indexes, so an old and a new client can register at the same index. If they shared a session id, they would get each
    other's replies. Two registrations at one index must therefore get different ids if their nonces differ.
    """
    numbers = set()
    for nonce in (1, 2):
        member = Member()
        registration = (10).to_bytes(4) + nonce.to_bytes(8)
        numbers.add(member.ask(member.register(), Item(1, registration, Kind.REGISTER_CLIENT)))
    assert len(numbers) == 2


def test_cached_replies_are_dropped_once_the_client_acknowledges_them_or_max_replies_is_exceeded() -> None:
    member = Member()
    process = member.register()
    client = member.register_client(process, 1)
    asked = count(2)

    def ask(number: int, low: int = 0) -> Outcome | None:
        return member.ask(process, Item(next(asked), b"%d" % number, client=ClientNumber(client, number, low)))

    assert [ask(1), ask(2), ask(1)] == [b"1", b"2", b"1"]
    assert ask(3, low=2) == b"3"
    assert [ask(1), ask(2)] == [Refusal.REPLY_FORGOTTEN, b"2"]
    for number in range(4, 4 + MAX_REPLIES):
        ask(number)
    assert [ask(3), ask(4)] == [Refusal.REPLY_FORGOTTEN, b"4"]  # only so many are kept
    assert member.notebook.lines == [b"%d" % number for number in range(1, 4 + MAX_REPLIES)]
    session = member.state.clients.find(client)
    assert session is not None
    assert len(session.outcomes) == MAX_REPLIES


def test_request_bound_to_a_term_is_refused_in_another_term_unless_already_applied() -> None:
    member = Member()
    process = member.register()
    client = member.register_client(process, 1)
    first = ClientNumber(client, 1)
    assert member.ask(process, Item(2, b"x", term=3), term=4) is Refusal.TERM_CHANGED
    assert member.ask(process, Item(3, b"y", term=4, client=first), term=4) == b"1"
    # It was applied: a retry must not be told in a later term that it never will be.
    assert member.ask(process, Item(4, b"y", term=4, client=first), term=5) == b"1"
    second = ClientNumber(client, 2)
    assert member.ask(process, Item(5, b"z", term=4, client=second), term=5) is Refusal.TERM_CHANGED
    assert member.ask(process, Item(6, b"z", term=4, client=second), term=5) is Refusal.TERM_CHANGED
    assert member.notebook.lines == [b"y"]


def test_apply_that_returns_too_few_replies_raises_value_error() -> None:
    member = Member()
    process = member.register()
    member.state.machine.apply = lambda _: []  # type: ignore[method-assign, assignment]
    with pytest.raises(ValueError, match="expected 1 replies from the state machine, got 0"):
        member.ask(process, Item(1, b"x"))


@st.composite
def histories(draw: st.DrawFn) -> list[Registration | Batch]:
    """What processes put into the log for two clients: requests, retries by way of others, copies, in any order, and
    with gaps.
    """
    log: list[Registration | Batch] = [Registration(1, 1, 3), Registration(2, 2, 3)]
    log.append(Batch(1, 0, [Item(number, (2).to_bytes(4), Kind.REGISTER_CLIENT) for number in (1, 2)]))
    numbers = st.integers(1, 5)
    clients = st.builds(ClientNumber, st.integers(3, 6), numbers, numbers)
    items = st.builds(
        lambda number, client, term: Item(number, b"%d" % number, term=term, client=client),
        st.integers(1, 8),
        st.none() | clients,
        st.sampled_from([0, 0, 0, 1, 2]),
    )
    later = st.builds(Batch, st.integers(1, 6), st.integers(0, 8), st.lists(items, min_size=1, max_size=4))
    others = st.just(Registration(3, 3, 2)) | st.just(Batch(2, 0, [Item(9, (1).to_bytes(4), Kind.REGISTER_CLIENT)]))
    log += draw(st.lists(later | later | later | later | others, max_size=25))
    return log


@pytest.mark.long
@given(histories(), st.data())
def test_state_is_the_same_however_entries_are_batched_or_snapshotted(
    log: Sequence[Registration | Batch], data: st.DataObject
) -> None:
    one_by_one, in_runs = Member(), Member()
    decided, in_runs_decided = [], []
    while log:
        size = data.draw(st.integers(1, len(log)))
        run, log = log[:size], log[size:]
        for one in run:
            decided += [(one.number, one.outcomes()) for one in one_by_one.apply(one) if isinstance(one, Decided)]
        in_runs_decided += [(one.number, one.outcomes()) for one in in_runs.apply(*run) if isinstance(one, Decided)]
        assert in_runs.state.digest() == one_by_one.state.digest()
        if data.draw(st.booleans()):
            in_runs.restart()
    # A later entry of the same run can release an outcome before it is read, but cannot change it.
    for (session, outcomes), (same_session, remaining) in zip(decided, in_runs_decided, strict=True):
        assert session == same_session
        assert all(outcome in outcomes for outcome in remaining)
    assert in_runs.notebook.lines == one_by_one.notebook.lines


@pytest.mark.slow
@given(st.lists(st.integers(1, 12), min_size=1, max_size=40), st.data())
def test_every_request_is_applied_at_most_once(numbers: list[int], data: st.DataObject) -> None:
    """Requests from two nodes and two clients reach a replica in random order and with duplicates, and the replica
    restarts at random. Its state machine must never see a request twice.
    """
    member = Member()
    processes = [member.register(), member.register()]
    clients = [member.register_client(processes[0], number) for number in (1001, 1002)]
    for number in numbers:
        process, client = data.draw(st.sampled_from(processes)), data.draw(st.sampled_from([None, *clients]))
        if client is None:
            item = Item(number, b"process %d, %d" % (process, number))
        else:
            attempt = 100 * client + number + 20 * data.draw(st.integers(0, 2))
            low = data.draw(st.integers(0, number))
            item = Item(attempt, b"client %d, %d" % (client, number), client=ClientNumber(client, number, low))
        member.apply(Batch(process, data.draw(st.integers(0, item.number)), [item]))
        if data.draw(st.booleans()):
            member.restart()
    assert len(member.notebook.lines) == len(set(member.notebook.lines))


@given(st.binary(max_size=60))
def test_arbitrary_bytes_round_trip_as_sessions_or_raise_value_error(data: bytes) -> None:
    try:
        sessions, _ = Sessions.decode(data)
    except ValueError:
        return
    again, end = Sessions.decode(encoded := b"".join(sessions.encode()))
    assert (again.encode(), end) == (sessions.encode(), len(encoded))


# -- in a group


@pytest.mark.parametrize("between", ["nothing", "the leader dies", "all restart", "a snapshot", "it takes part"])
def test_client_request_retried_on_another_node_gets_the_original_reply(between: str) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        first, leader = await cluster.follower(), await cluster.leader()
        client = await first.group.register_client()
        assert await first.group.propose(b"x", client=ClientNumber(client, 1)) == b"1"
        if between == "the leader dies":
            await cluster.crash(leader.id)
            await cluster.leader()
        elif between == "all restart":
            await asyncio.sleep(2)
            for id in list(cluster.nodes):
                await cluster.crash(id)
                await cluster.start(id)
        elif between == "a snapshot":
            await cluster.crash(first.id)
            for _ in range(60):
                await leader.group.propose(b"y")
            await cluster.start(first.id)
            await cluster.until_equal()
            assert cluster.nodes[first.id].events.heard[-1][0] == "snapshot_installed"
        lines = len(leader.notebook.lines)
        for node in cluster.nodes.values():
            assert await node.group.propose(b"x", client=ClientNumber(client, 1)) == b"1"
        assert await cluster.nodes[first.id].group.propose(b"x", client=ClientNumber(client, 2)) == b"%d" % (lines + 1)
        assert (await cluster.until_equal()).count(b"x") == 2
        await cluster.end()

    simulate(scenario())


def test_late_request_from_before_a_restart_does_not_answer_a_new_request() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower, leader = await cluster.follower(), await cluster.leader()
        sent: list[Message] = []

        def lose(message: Message) -> bool:
            if message.type is MessageType.MsgProp and b"number 2" in message.entries[0].data:
                sent.append(message)
                return True
            return False

        cluster.lose = lose
        await follower.group.propose(b"earlier, number 1")
        old = asyncio.create_task(follower.group.propose(b"earlier, number 2"))
        await cluster.until(lambda: bool(sent))
        await cluster.crash(follower.id)
        old.cancel()
        follower = await cluster.start(follower.id)
        await cluster.until(lambda: follower.group.leader != 0)
        await follower.group.propose(b"now, number 1")
        waiting = asyncio.create_task(follower.group.propose(b"now, number 2"))
        await cluster.until(lambda: len(sent) >= 2)
        leader.group.driver.step(sent[0])
        await cluster.until(lambda: len(follower.notebook.lines) == 3)
        assert not waiting.done()
        cluster.lose = lambda _: False
        assert await waiting == b"4"
        assert follower.notebook.lines[2:] == [b"earlier, number 2", b"now, number 2"]
        await cluster.end()

    simulate(scenario())


def test_unknown_client_gets_session_expired_error_on_every_node() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=GroupOptions(max_client_sessions=1))
        await cluster.leader()
        old = await cluster.nodes[1].group.register_client()
        await cluster.nodes[1].group.register_client()
        for node in cluster.nodes.values():
            for client in (old, 12345):
                with pytest.raises(SessionExpiredError, match="register again"):
                    await node.group.propose(b"x", client=ClientNumber(client, 1))
        assert await cluster.until_equal() == []
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_node_whose_session_was_evicted_registers_again_and_no_request_is_applied_twice() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        follower, leader = await cluster.follower(), await cluster.leader()
        copies: list[Message] = []

        def note(message: Message) -> bool:
            if message.type is MessageType.MsgProp:
                copies.append(message)
            return False

        cluster.lose = note
        assert await follower.group.propose(b"before") == b"1"
        session = follower.group.driver.requests.outbox.session
        for nonce in range(MAX_PROCESSES):
            leader.group.driver.node.propose(Registration(9, nonce, MAX_PROCESSES).encode())
        await leader.group.propose(b"more")
        assert leader.group.driver.state.processes.find(session) is None
        waiting = [asyncio.create_task(follower.group.propose(b"%d" % number)) for number in range(3)]
        assert [await one for one in waiting] == [b"3", b"4", b"5"]
        assert follower.group.driver.requests.outbox.session > session
        for copy in list(copies):  # the network delivers all of them once more
            leader.group.driver.step(
                Message(copy.type, copy.to, copy.from_, entries=[Entry(data=copy.entries[0].data)])
            )
        assert await leader.group.propose(b"after") == b"6"
        assert await cluster.until_equal() == [b"before", b"more", b"0", b"1", b"2", b"after"]
        await cluster.end()

    simulate(scenario())


class Echo(Notebook):
    """Answers a number with so many bytes. Equal replies share their memory."""

    def apply(self, requests):
        super().apply(requests)
        return [zeros(int(request.data)) for request in requests]


zeros = cache(bytes)


@pytest.mark.slow
def test_leader_evicts_sessions_with_large_replies_long_before_the_next_digest_and_on_all_members_alike() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(make_machine=lambda _: Echo())
        follower, size = await cluster.follower(), MAX_REPLY_BYTES // 16
        states = [node.group.driver.state for node in cluster.nodes.values()]
        sessions = []
        for _ in range(40):
            sessions.append(session := await follower.group.register_client())
            await follower.group.propose(b"%d" % size, client=ClientNumber(session, 1))
            kept = (states[0].clients.find(one) for one in sessions)
            assert sum(one.size() for one in kept if one is not None) < 2 * MAX_REPLY_BYTES
        lines = await cluster.until_equal()
        with pytest.raises(SessionExpiredError):
            await follower.group.propose(b"%d" % size, client=ClientNumber(sessions[0], 1))
        assert len(await follower.group.propose(b"%d" % size, client=ClientNumber(session, 1))) == size
        await cluster.until(lambda: len({state.digest() for state in states}) == 1)
        assert await cluster.until_equal() == lines
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_only_session_stays_however_large_its_replies_are() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(1, make_machine=lambda _: Echo())
        group = (await cluster.leader()).group
        session = await group.register_client()
        for number in range(8):
            await group.propose(b"%d" % (MAX_REPLY_BYTES // 2), client=ClientNumber(session, number))
        assert len(group.driver.state.clients) == 1
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(("size", "kept"), [(1, 6), (MAX_REPLY_BYTES // 4, 2)])
def test_large_replies_to_processes_that_have_ended_do_not_pile_up(size: int, kept: int) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(1, make_machine=lambda _: Echo())
        for _ in range(5):
            await (await cluster.leader()).group.propose(b"%d" % size)
            await cluster.crash(1)
            await cluster.start(1)
        group = (await cluster.leader()).group
        await group.propose(b"1")
        assert len(group.driver.state.processes) == kept
        await cluster.end()

    simulate(scenario())


def test_large_replies_have_the_checksum_of_small_calls_and_are_encoded_without_a_copy() -> None:
    together, apart = Member(), Member()
    batches = [Batch(1, 0, [Item(number, b"700000")]) for number in (1, 2)]
    for member, calls in (together, [batches]), (apart, [[one] for one in batches]):
        member.state = ReplicaState(Echo())
        member.register()
        for call in calls:
            member.apply(*call)
    assert together.state.replies_crc == apart.state.replies_crc
    parts = together.state.processes.encode()
    assert sum(part is zeros(700_000) for part in parts) == 2
    assert Sessions.decode(b"".join(parts))[0].find(1).outcomes == dict.fromkeys((1, 2), zeros(700_000))


def test_proposal_bound_to_an_old_term_is_refused_and_not_applied() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader = await cluster.leader()
        term = leader.group.term
        assert await leader.group.propose(b"x", term=term) == b"1"
        await leader.group.transfer()
        for node in cluster.nodes.values():
            with pytest.raises(TermChangedError) as told:
                await node.group.propose(b"y", term=term)
            assert (told.value.expected, told.value.may_still_happen) == (term, False)
        with pytest.raises(TermChangedError):
            await leader.group.propose_all([b"y", b"z"], term=term)
        assert await cluster.until_equal() == [b"x"]
        await cluster.end()

    simulate(scenario())
