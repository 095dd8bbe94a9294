"""What a host keeps about groups that open, close, fail and are destroyed."""

import asyncio
import json
import sys
import threading
from dataclasses import replace

import pytest
from host_cluster import Notebook
from real_hosts import run

from pyraft.disk.identity import cluster_id, group_number
from pyraft.host import GroupOptions, Host, HostOptions, NotServedError
from pyraft.host.support import open_store

ALONE = HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"}, tick_seconds=0.01)


def test_host_groups_is_a_copy_that_lists_open_and_failed_groups_in_opening_order():
    async def scenario():
        async with await Host.open(ALONE) as host:
            group = await host.open_group("slow", Notebook())
            await group.propose(b"line")
            await group.snapshot()
            await group.close()

            slow, may_load = Notebook(), threading.Event()
            slow.install = lambda _: may_load.wait(10)
            loading = asyncio.create_task(host.open_group("slow", slow))
            await asyncio.sleep(0)
            failing = Notebook()
            failing.apply = lambda _: 1 / 0
            group = await host.open_group("failing", failing, options=GroupOptions(isolate_apply_errors=True))
            with pytest.raises(NotServedError):
                await group.propose(b"line")
            host.groups.clear()
            assert host.groups == {"failing": group}

            may_load.set()
            await loading
            assert list(host.groups) == ["slow", "failing"]
            group.abandon()
            assert list(host.groups) == ["slow"]
        assert host.groups == {}

    run(scenario())


def test_group_lookup_cost_does_not_grow_with_the_number_of_groups():
    def count_lines(host):
        events, before = [], sys.gettrace()

        def trace(frame, event, argument):
            events.append(event)
            return trace

        sys.settrace(trace)
        try:
            assert "first" in host.groups
        finally:
            sys.settrace(before)
        return events.count("line")

    async def scenario():
        async with await Host.open(ALONE) as host:
            await host.open_group("first", Notebook())
            with_one = count_lines(host)
            await asyncio.gather(*(host.open_group(str(number), Notebook()) for number in range(20)))
            assert count_lines(host) == with_one > 0

    run(scenario())


@pytest.mark.parametrize("restarts", [False, True])
def test_stored_promise_not_to_vote_during_a_lease_is_dropped_by_destroy_group_and_kept_by_close_group(
    restarts, tmp_path
):
    options, leases = replace(ALONE, data_dir=tmp_path), GroupOptions(lease_reads=True)

    async def scenario():
        host = await Host.open(options)
        for name in "closed", "destroyed":
            await host.open_group(name, Notebook(), options=leases)
        await host.close_group("closed")
        await host.destroy_group("destroyed")
        if restarts:
            await host.close()
            host = await Host.open(options)
        async with host:
            await host.open_group("new", Notebook(), options=leases)
        store = await open_store(options, cluster_id(options.cluster, options.founders))
        promises = dict(json.loads(store.nodes)["promises"])
        store.close()
        assert set(promises) == {group_number("closed"), group_number("new")}

    run(scenario())
