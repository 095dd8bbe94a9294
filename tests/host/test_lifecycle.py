"""The end of a group and of a host: cancelled calls, failures, and threads that hang."""

import asyncio
import math
import socket
import threading
from contextlib import suppress
from dataclasses import replace

import pytest
from durable_sums import Sums
from host_cluster import Events, Notebook
from real_hosts import run, until
from virtual_hosts import play

from pyraft.host import GroupBusyError, GroupError, GroupOptions, Host, HostOptions, NotServedError
from pyraft.host.base.scope import Scope
from pyraft.host.base.workers import Workers

ALONE = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, tick_seconds=0.01)


class Picky(Notebook):
    def apply(self, requests):
        if any(request.data == b"bad" for request in requests):
            raise ZeroDivisionError("by a bug")
        return super().apply(requests)


class Hanging(Sums):
    """Its `save` waits for `may_save`."""

    def __init__(self, directory):
        super().__init__(directory)
        self.may_save = threading.Event()
        self.is_saving = False

    def save(self, saved):
        self.is_saving = True
        assert self.may_save.wait(10)
        super().save(saved)
        self.is_saving = False


async def cancel_at_await(hosts, call, count):
    """Run `call`, and cancel it when it has waited `count` times; return False if it has ended before."""

    class Counting:
        def __await__(self):
            steps, waits = call.__await__(), 0
            try:
                awaited = next(steps)
                while True:
                    if waits == count:
                        asyncio.current_task().cancel()
                    waits += 1
                    try:
                        yield awaited
                    except asyncio.CancelledError as error:
                        awaited = steps.throw(error)
                    else:
                        awaited = next(steps)
            except StopIteration:
                return

    async def counted():
        await Counting()

    task = hosts.on(1, counted())
    await asyncio.wait([task])
    return task.cancelled() or task.result()


async def cancel_after(hosts, call, steps):
    """Run `call`, and cancel it after so many steps of the loop, each with a little time."""
    task = hosts.on(1, call)
    for step in range(steps + 1):
        await asyncio.sleep(0.0005 if step % 4 == 3 else 0)
    task.cancel()
    await asyncio.wait([task])
    return task.cancelled() or task.result()


@pytest.mark.parametrize("cancel", [cancel_at_await, cancel_after])
@pytest.mark.parametrize("name", ["open_group", "close_group", "destroy_group", "close"])
def test_a_call_may_be_cancelled_at_any_point(name, cancel):
    outcomes = []

    async def scenario(hosts):
        host = await hosts.start(1, "main", "other")
        await hosts.propose(1)
        await hosts.on(1, hosts.group(1).snapshot())
        await hosts.propose(1)
        if name == "open_group":
            await hosts.on(1, host.close_group("main"))
        arguments = {"open_group": ("main", Notebook()), "close": ()}.get(name, ("main",))
        outcomes.append(await cancel(hosts, getattr(host, name)(*arguments), len(outcomes)) is True)
        if name == "close":
            await hosts.on(1, host.close())
            host = await hosts.start(1, "other")
        deadline = hosts.loop.time() + 1
        while "main" not in host.groups:
            try:
                await hosts.open_group(1, "main")
            except GroupBusyError:
                await asyncio.sleep(0.001)
                assert hosts.loop.time() < deadline, "the group stays busy"
            except GroupError as error:
                if name != "destroy_group" or "destroyed here" not in str(error):
                    raise
                break
        else:
            assert name != "destroy_group"
            assert await hosts.propose(1) == b"3"
        assert await hosts.propose(1, name="other") == b"1"
        await hosts.on(1, host.close())
        assert len(asyncio.all_tasks()) == 1

    while all(outcomes):
        play(scenario, size=1)
    assert outcomes[0]


@pytest.mark.parametrize("end", ["fail", "close", "close_group"])
def test_a_leader_stops_as_soon_as_its_group_does(end):
    async def scenario():
        async with await Host.open(ALONE) as host:
            group = await host.open_group("main", Notebook(), listener=(events := Events()))
            await group.propose(b"x")
            if end == "fail":
                host.fail(OSError("the disk"))
            else:
                closing = asyncio.create_task(host.close() if end == "close" else host.close_group("main"))
                await asyncio.sleep(0)
                assert not closing.done()
            assert (events.heard[-1], group.leader) == (("leader_stopped", group.term), 0)
        told = [event for event, *_ in events.heard if event != "members_changed"]
        assert told == ["leader_started", "leader_stopped", "closed"]

    run(scenario())


def test_a_listener_may_stop_the_host():
    async def scenario():
        class Stopping(Events):
            def leader_started(self, term):
                super().leader_started(term)
                host.fail(OSError("no"))

        async with await Host.open(ALONE) as host:
            with suppress(GroupError):
                await host.open_group("main", Notebook(), listener=(events := Stopping()))
            await host.failure
        assert [event for event, *_ in events.heard[-3:]] == ["leader_started", "leader_stopped", "closed"]

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("isolate", [False, True])
def test_an_error_of_apply_leads_to_its_cause(isolate, caplog):
    async def scenario():
        async with await Host.open(ALONE) as host:
            options = GroupOptions(isolate_apply_errors=isolate)
            group = await host.open_group("picky", Picky(), options=options, listener=(events := Events()))
            other = await host.open_group("other", Notebook())
            await asyncio.gather(group.propose(b"x"), other.propose(b"x"))
            index = group.status().applied + 1
            beside = asyncio.create_task(other.propose(b"y"))
            for call in (group.propose(b"bad"), group.read(), group.snapshot()):
                with pytest.raises(NotServedError, match=f"group picky raised .* index {index}") as caught:
                    await call
                assert isinstance(caught.value.__cause__, ZeroDivisionError)
            assert caught.value.__cause__.__notes__ == [f"raised while group picky applied the entry at index {index}"]
            assert "in apply" in caplog.text
            assert "start it again" not in caplog.text
            assert events.heard[-1][0] == "leader_stopped"
            await asyncio.wait([beside])
            assert (host.failure.done(), bool(other.closed)) == (not isolate, not isolate)
            if not isolate:
                beside.exception()
                return
            assert (beside.result(), await other.propose(b"z")) == (b"2", b"3")
            with pytest.raises(GroupError, match="close it first"):
                await host.open_group("picky", Notebook())
            await host.close_group("picky")
            with pytest.raises((GroupError, NotServedError), match="ZeroDivisionError"):
                await (await host.open_group("picky", Picky(), options=options)).read()
            with suppress(GroupError):
                await host.close_group("picky")
            assert await (await host.open_group("picky", Notebook())).propose(b"z") == b"3"

    run(scenario())


def test_the_other_members_go_on_without_a_group_that_has_failed_alone():
    async def scenario(hosts):
        await hosts.start_all("main", "other", options=GroupOptions(isolate_apply_errors=True))
        await hosts.lead(1)
        hosts.notebooks[1, "main"].apply = lambda _: 1 / 0
        assert await hosts.propose(2) == b"1"
        await hosts.until(lambda: hosts.group(2).leader in (2, 3))
        assert await hosts.propose(2) == b"2"
        assert await hosts.propose(1, name="other") == b"1"

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["close", "close after a failure", "close_group", "destroy_group"])
def test_closing_waits_for_a_thread_and_says_so_if_that_hangs(end, tmp_path):
    async def scenario():
        host = await Host.open(replace(ALONE, data_dir=tmp_path / "data", close_seconds=0.1))
        sums = Hanging(tmp_path / "sums")
        group = await host.open_group("sums", sums)
        group.submit(b"a 1")
        await until(lambda: sums.is_saving)
        if end == "close after a failure":
            host.fail(OSError("the disk"))
        with pytest.raises(TimeoutError, match="group sums is saving its state"):
            await (getattr(host, end)("sums") if end.endswith("group") else host.close())
        with pytest.raises(GroupError):
            await host.open_group("sums", Notebook())
        if not end.endswith("group"):
            await until(lambda: is_free(host.address))
        sums.may_save.set()
        while True:
            with suppress(TimeoutError):
                await host.close()
                break
        assert not sums.is_saving
        sums.close()
        await (await Host.open(replace(ALONE, data_dir=tmp_path / "data", close_seconds=math.inf))).close()

    run(scenario())


def is_free(address):
    with suppress(OSError), socket.create_server(("127.0.0.1", int(address.rpartition(":")[2]))):
        return True
    return False


def test_a_job_that_has_not_started_is_not_waited_for():
    """Its threads may be busy with another group's snapshot for hours."""

    async def scenario():
        workers, go_on, calls = Workers(threads=1), threading.Event(), []
        busy = workers.start(go_on.wait)
        scope = Scope(workers, calls.append)
        scope.spawn(scope.run("waiting", lambda: calls.append("ran"), ended=lambda: calls.append("ended")))
        await asyncio.sleep(0)
        scope.cancel()
        await scope.join()
        go_on.set()
        await asyncio.gather(busy, workers.run(list))
        assert calls == ["ended"]
        workers.close()

    run(scenario())


def test_the_address_has_the_port_that_the_system_chose():
    async def scenario():
        async with await Host.open(ALONE) as first:
            joiner = HostOptions(cluster="c", node=2, join=[first.address], listen="127.0.0.1:0", tick_seconds=0.01)
            async with await Host.open(joiner) as second:
                groups = [await host.open_group("main", Notebook()) for host in (first, second)]
                await groups[0].change(learners={2: second.address})
                assert await groups[1].propose(b"x") == b"1"

    run(scenario())


@pytest.mark.parametrize("seconds", [0, -1, math.nan, 1e300])
def test_a_time_to_close_that_makes_no_sense_is_refused(seconds):
    with pytest.raises(ValueError, match="close_seconds"):
        replace(ALONE, close_seconds=seconds)


@pytest.mark.slow
def test_closing_does_not_raise_what_answers_another_call():
    async def scenario():
        host = await Host.open(ALONE)
        destroying, closing = await asyncio.gather(host.destroy_group("none"), host.close(), return_exceptions=True)
        assert (type(destroying), closing) == (GroupError, None)

    run(scenario())
