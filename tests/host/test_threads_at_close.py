"""`Host.close` waits for every thread that uses the snapshots, and the calls that wait for one end with an error."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from host_cluster import Notebook
from real_hosts import TICK, free_addresses, run, until

from pyraft.host import BlockingHost, DiskFiles, GroupOptions, Host, HostOptions, NotServedError

ALONE = {"cluster": "c", "node": 1, "founders": {1: "127.0.0.1:1"}, "listen": "127.0.0.1:0", "tick_seconds": TICK}


class Gate:
    """Holds up the threads that call a method of DiskFiles for a path with `part` in it."""

    def __init__(self, monkeypatch, method, part=""):
        self.held, self.open = [], threading.Event()
        inner = getattr(DiskFiles, method)

        def gated(files, path, *arguments):
            if part in path:
                self.held.append(path)
                assert self.open.wait(60)
            return inner(files, path, *arguments)

        monkeypatch.setattr(DiskFiles, method, gated)

    async def check_holds(self, closing):
        done, _ = await asyncio.wait([closing], timeout=0.3)
        self.open.set()
        await closing
        assert not done


@pytest.mark.slow
def test_backups_whose_pieces_are_being_read_or_wait_for_a_thread(tmp_path, monkeypatch):
    async def scenario():
        host = await Host.open(HostOptions(**ALONE, data_dir=tmp_path))
        group = await host.open_group("main", Notebook())
        await group.propose(b"x")
        backups = [group.backup() for _ in range(3)]  # there are two threads
        for backup in backups:
            await anext(backup)
        gate = Gate(monkeypatch, "read")

        async def take(backup):
            with suppress(NotServedError):
                async for _ in backup:
                    pass

        taking = [asyncio.create_task(take(backup)) for backup in backups]
        await until(lambda: len(gate.held) == 2)
        await gate.check_holds(asyncio.create_task(host.close()))
        await asyncio.wait(taking)
        assert [task.cancelled() or task.result() for task in taking] == [None] * 3

    run(scenario())


@pytest.mark.slow
def test_a_snapshot_that_is_arriving(tmp_path, monkeypatch):
    async def scenario():
        first, second = free_addresses(2)
        options = GroupOptions(catch_up_entries=0)
        common = {"cluster": "c", "tick_seconds": TICK}
        async with await Host.open(HostOptions(**common, node=1, founders={1: first})) as leader:
            group = await leader.open_group("main", Notebook(), options=options)
            await group.propose(b"x")
            await group.snapshot()
            await group.change(learners={2: second})
            gate = Gate(monkeypatch, "write", "incoming-")
            host = await Host.open(HostOptions(**common, node=2, join=[first], listen=second, data_dir=tmp_path))
            await host.open_group("main", Notebook(), options=options)
            await until(lambda: gate.held)
            await gate.check_holds(asyncio.create_task(host.close()))

    run(scenario())


@pytest.mark.long
def test_a_blocking_call_that_outlasts_its_host(tmp_path, monkeypatch):
    host = BlockingHost(HostOptions(**ALONE, data_dir=tmp_path, close_seconds=0.01))
    group = host.open_group("main", Notebook())
    group.propose(b"x").result(60)
    backup = group.backup()
    next(backup)
    gate = Gate(monkeypatch, "read")
    with ThreadPoolExecutor(2) as threads:
        taking = threads.submit(list, backup)
        while not (gate.held or taking.done()):
            time.sleep(TICK)
        closing = threads.submit(host.close)
        try:
            assert isinstance(taking.exception(60), NotServedError)
        finally:
            gate.open.set()
        assert isinstance(closing.exception(60), TimeoutError)
