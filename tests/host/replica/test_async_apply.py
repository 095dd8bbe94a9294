"""A state machine whose `apply` is an `async def`."""

import asyncio
import math
import threading
from contextlib import asynccontextmanager
from contextvars import ContextVar

import pytest
from host_cluster import Notebook
from virtual_hosts import address, play
from waiting import until

from pyraft.host import BlockingHost, Client, GroupOptions, Host, HostOptions, NotServedError, serve_clients


class Waiting(Notebook):
    """Waits in each call for `seconds`, and then for `gate`. Any other call of the host meanwhile stops the host."""

    def __init__(self, seconds=0.05):
        super().__init__()
        self.seconds = seconds
        self.gate = asyncio.Event()
        self.gate.set()
        self.is_applying = False
        self.calls = []

    async def apply(self, requests):
        assert not self.is_applying
        self.is_applying = True
        self.calls.append(len(requests))
        await asyncio.sleep(self.seconds)
        await self.gate.wait()
        self.is_applying = False
        return super().apply(requests)

    def capture(self):
        assert not self.is_applying
        return super().capture()

    def install(self, data):
        assert not self.is_applying
        super().install(data)

    def digest(self):
        assert not self.is_applying
        return len(self.lines).to_bytes(8)


async def start(hosts, options=None, make=Waiting):
    hosts.make_notebook = make
    await hosts.start_all("main", options=options)
    await hosts.lead(1)


async def hold_in_a_call(hosts, id):
    machine = hosts.notebooks[id, "main"]
    machine.gate.clear()
    hosts.group(1).submit(b"held")
    await hosts.until(lambda: machine.is_applying)
    return machine


@asynccontextmanager
async def steady_writes(hosts):
    """Requests come faster than calls end, so each call is followed by another."""

    async def write():
        while True:
            hosts.group(1).submit(b"x")
            await asyncio.sleep(0.02)

    writer = hosts.on(1, write())
    await asyncio.sleep(0.2)
    yield
    assert writer.cancel()


@pytest.mark.slow
def test_a_slow_apply_causes_no_election_and_does_not_block_other_groups():
    async def scenario(hosts):
        await start(hosts, make=lambda: Waiting(4))
        hosts.make_notebook = Notebook
        for id in hosts.founders:
            await hosts.open_group(id, "quick")
        await hosts.lead(1, "quick")
        term = hosts.group(1).term
        slow = hosts.on(2, hosts.group(2).propose(b"x"))
        await asyncio.sleep(1)
        assert await hosts.propose(2, name="quick") == b"1"
        assert not slow.done()
        assert await slow == b"1"
        assert {hosts.group(id).term for id in hosts.founders} == {term}

    play(scenario)


@pytest.mark.parametrize(("size", "count", "calls"), [(1, 50, [1, 50]), (300_000, 9, [1, 4, 3, 2])])
def test_requests_committed_during_an_apply_call_are_applied_in_order_in_size_limited_batches(size, count, calls):
    async def scenario(hosts):
        await start(hosts)
        machine = await hold_in_a_call(hosts, 2)
        requests = [bytes([number]) * size for number in range(count)]
        for request in requests:
            await hosts.propose(1, request)
        machine.gate.set()
        assert await hosts.read(2) == [b"held", *requests]
        assert machine.calls == calls

    play(scenario)


@pytest.mark.parametrize("id", [1, 2])
@pytest.mark.parametrize(
    "call",
    [
        lambda group: group.read(),
        lambda group: group.read(max_age=math.inf),
        lambda group: group.read(quorum=True),
        lambda group: group.begin_read(),
        lambda group: asyncio.wait_for(group.read(), 5),
        lambda group: group.propose(b"own"),
        lambda group: group.propose_all([b"a", b"b"]),
    ],
)
def test_under_steady_writes_reads_and_proposals_return_between_two_apply_calls(call, id):
    async def scenario(hosts):
        async def look():
            await call(hosts.group(id))
            return hosts.notebooks[id, "main"].is_applying

        await start(hosts)
        async with steady_writes(hosts), asyncio.timeout(1):
            for _ in range(3):
                await asyncio.sleep(0.013)
                assert not await hosts.on(id, look())

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("id", [1, 2])
@pytest.mark.parametrize("max_age", [0, math.inf])
@pytest.mark.parametrize(
    "wrap",
    [
        lambda read: asyncio.wait_for(read, 5),
        asyncio.gather,
        lambda read: asyncio.wait_for(asyncio.shield(read), 5),
    ],
    ids=["wait_for", "gather", "wait_for and shield"],
)
def test_a_read_wrapped_in_wait_for_or_gather_never_returns_during_an_apply_call(wrap, max_age, id):
    async def scenario(hosts):
        await start(hosts)
        group, machine = hosts.group(id), hosts.notebooks[id, "main"]

        async def look(steps):
            await group.read()  # This returns between two calls.
            for _ in range(steps):
                await asyncio.sleep(0)
            await wrap(group.read(max_age=max_age))
            return machine.is_applying

        async with steady_writes(hosts):
            assert [steps for steps in range(8) if await hosts.on(id, look(steps))] == []

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("in_thread", [False, True])
def test_snapshots_backups_membership_changes_and_digests_complete_under_continuous_writes(in_thread):
    class Machine(Waiting):
        captures_in_thread = in_thread

    async def scenario(hosts):
        async def backup():
            return [chunk async for chunk in hosts.group(2).backup(max_age=math.inf)]

        options = GroupOptions(catch_up_entries=0)
        await start(hosts, options, Machine)
        async with steady_writes(hosts), asyncio.timeout(10):
            assert await hosts.on(1, hosts.group(1).snapshot())
            assert await hosts.on(2, backup())
            await hosts.start(4, "main", options=options)
            members = await hosts.on(1, hosts.group(1).change(add={4: address(4)}))
            assert members.voters == {1, 2, 3, 4}
            assert hosts.group(1).status().digest_index
        await hosts.propose(1)
        assert await hosts.read(4) == await hosts.read(1)
        assert hosts.group(4).status().events["snapshot_installed"]
        assert not hosts.group(4).status().differing

    play(scenario)


@pytest.mark.parametrize("in_thread", [False, True])
def test_entries_that_wait_to_be_applied_during_a_snapshot_count_toward_triggering_the_next_snapshot(in_thread):
    class Machine(Waiting):
        captures_in_thread = in_thread

    async def scenario(hosts):
        await start(hosts, GroupOptions(snapshot_entries=1), Machine)
        await asyncio.sleep(1)
        machine = await hold_in_a_call(hosts, 2)
        await hosts.propose(1, b"next")
        await asyncio.sleep(1)
        machine.gate.set()
        await asyncio.sleep(2)
        assert hosts.group(2).status().snapshot_index == hosts.group(1).status().applied

    play(scenario)


@pytest.mark.slow
def test_a_snapshot_install_waits_for_the_running_apply_call():
    async def scenario(hosts):
        await start(hosts, GroupOptions(catch_up_entries=0, slow_follower_bytes=0))
        machine = await hold_in_a_call(hosts, 3)
        hosts.cut_off(3)
        await asyncio.sleep(20)
        await hosts.propose(1, b"missed")
        index = await hosts.on(1, hosts.group(1).snapshot())
        hosts.network.cut.clear()
        await hosts.until(lambda: hosts.group(3).status().core.commit >= index)
        await asyncio.sleep(2)
        assert machine.lines == []
        machine.gate.set()
        assert await hosts.read(3) == [b"held", b"missed"]
        assert hosts.group(3).status().events["snapshot_installed"] == 1

    play(scenario)


def test_close_waits_for_the_running_apply_call_and_starts_no_other():
    async def scenario(hosts):
        await start(hosts)
        machine = await hold_in_a_call(hosts, 2)
        await hosts.propose(1, b"next")
        closing = hosts.on(2, hosts.hosts[2].close_group("main"))
        await asyncio.sleep(1)
        assert not closing.done()
        machine.gate.set()
        await closing
        assert machine.lines == [b"held"]
        await hosts.open_group(2, "main")
        assert await hosts.read(2) == [b"held", b"next"]

    play(scenario)


@pytest.mark.slow
def test_the_leader_learns_that_a_member_in_a_long_apply_call_is_behind():
    async def scenario(hosts):
        await start(hosts)
        await asyncio.sleep(2)
        machine = await hold_in_a_call(hosts, 2)
        await asyncio.sleep(2)
        assert not hosts.group(1).why_unfit(2)
        assert not hosts.group(2).why_unfit()
        await asyncio.sleep(6)
        assert "has not applied" in hosts.group(1).why_unfit(2)
        machine.gate.set()
        await hosts.until(lambda: not hosts.group(1).why_unfit(2))

    play(scenario)


def test_a_preferred_voter_does_not_get_the_leadership_while_it_is_behind():
    async def scenario(hosts):
        await start(hosts)
        machine = await hold_in_a_call(hosts, 2)
        await hosts.until(lambda: hosts.group(1).why_unfit(2))
        term = hosts.group(1).term
        await hosts.on(1, hosts.group(1).change(priorities={2: 1}))
        await asyncio.sleep(10)
        assert (hosts.group(1).leader, hosts.group(1).term) == (1, term)
        machine.gate.set()
        await hosts.until(lambda: hosts.group(1).leader == 2)

    play(scenario)


def test_a_hanging_apply_is_named_in_request_errors_and_in_the_health_reason():
    async def scenario(hosts):
        await start(hosts)
        await hosts.propose(1)
        group = hosts.group(1)
        applied = group.status().applied
        machine = await hold_in_a_call(hosts, 1)
        for call in (group.propose(b"x"), group.read(), group.read(max_age=math.inf)):
            with pytest.raises(NotServedError, match="`apply` has been running"):
                await hosts.on(1, call)
        assert "`apply` has been running" in group.why_unfit()
        assert group.status().applied == applied
        with pytest.raises(TimeoutError, match="applying requests"):
            await hosts.on(1, hosts.hosts[1].close_group("main"))
        machine.gate.set()
        await hosts.until(lambda: b"held" in machine.lines)

    play(scenario, size=1)


@pytest.mark.parametrize("is_isolated", [False, True])
@pytest.mark.parametrize(
    ("outcome", "kind"),
    [
        (KeyError("bug"), KeyError),
        (asyncio.CancelledError(), RuntimeError),
        (None, TypeError),
        (["text"], TypeError),
        ([], ValueError),
    ],
)
def test_async_apply_that_raises_or_returns_invalid_replies_stops_the_group(outcome, kind, is_isolated):
    class Failing(Notebook):
        async def apply(self, requests):
            await asyncio.sleep(0.01)
            if isinstance(outcome, BaseException):
                raise outcome
            return outcome

    async def scenario(hosts):
        await start(hosts, GroupOptions(isolate_apply_errors=is_isolated), Failing)
        with pytest.raises(NotServedError) as raised:
            await hosts.propose(1)
        assert type(raised.value.__cause__) is kind
        assert "applied the entry at index" in raised.value.__cause__.__notes__[0]
        assert hosts.hosts[1].failure.done() != is_isolated
        await hosts.on(1, hosts.hosts.pop(1).close())

    play(scenario, size=1)


def test_exception_that_apply_raises_while_its_group_closes_is_logged(caplog):
    class Failing(Waiting):
        async def apply(self, requests):
            await super().apply(requests)
            raise KeyError("late")

    async def scenario(hosts):
        await start(hosts, make=Failing)
        machine = await hold_in_a_call(hosts, 1)
        hosts.loop.call_later(1, machine.gate.set)
        await hosts.on(1, hosts.hosts[1].close_group("main"))

    play(scenario, size=1)
    assert "KeyError: 'late'" in caplog.text


def test_a_long_poll_woken_during_apply_is_answered_after_apply_returns():
    machine, wakers = Waiting(0), []

    def hold(data, wake):
        wakers.append(wake)
        return wakers.clear

    async def scenario():
        async with await Host.open(
            HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"})
        ) as host:
            group = await host.open_group("main", machine)
            async with await serve_clients(group, "127.0.0.1:0") as server, Client([server.address]) as client:
                server.add(group, lambda _: b"".join(machine.lines), hold=hold)
                await client.read()
                poll = client.wait(b"")
                await until(lambda: wakers)
                machine.gate.clear()
                group.submit(b"news")
                await until(lambda: machine.is_applying)
                wakers.pop()()
                await until(lambda: group.status().waiting_reads)
                machine.gate.set()
                assert await poll == b"news"

    asyncio.run(scenario())


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")  # The exit ends the thread.
def test_system_exit_in_apply_stops_the_host_and_is_the_cause_of_the_proposals_error():
    class Exiting(Notebook):
        async def apply(self, requests):
            raise SystemExit(3)

    with BlockingHost(HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"})) as host:
        error = host.open_group("main", Exiting()).propose(b"x").exception()
        host._thread.join(30)
        assert not host._thread.is_alive()
    assert isinstance(error.__cause__, SystemExit)


def test_context_variable_set_in_one_apply_call_is_unset_in_the_next():
    variable, found = ContextVar("variable", default="unset"), []

    class Setting(Waiting):
        async def apply(self, requests):
            found.append(variable.get())
            variable.set("set")
            return await super().apply(requests)

    async def scenario(hosts):
        await start(hosts, make=Setting)
        await hosts.propose(1)
        await hosts.propose(1)

    play(scenario, size=1)
    assert found == ["unset", "unset"]


@pytest.mark.slow
def test_closing_a_blocking_host_cancels_an_async_apply_that_outlasts_close_seconds():
    begun, cancelled = threading.Event(), threading.Event()

    class Stuck(Notebook):
        async def apply(self, requests):
            begun.set()
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                cancelled.set()
                raise

    host = BlockingHost(HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"}, close_seconds=0.1))
    host.open_group("main", Stuck()).propose(b"x")
    assert begun.wait(30)
    with pytest.raises(TimeoutError):
        host.close()
    assert cancelled.is_set()
