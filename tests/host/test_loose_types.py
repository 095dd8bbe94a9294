"""What Python lets a program pass in place of the declared types works in every build, also where all is compiled."""

import asyncio
import math
from fractions import Fraction

import pytest

from pyraft.host import GroupOptions, Host, HostOptions, Limits, cluster_id
from pyraft.host.log.memory import MemoryLog
from rafttest.training import Total, _free_address


def test_numbers_and_flags_of_options_get_their_declared_types():
    options = GroupOptions(
        catch_up_bytes=4e6, slow_follower_bytes=math.inf, lease_reads=1, batch_seconds=Fraction(1, 8)
    )
    got = (options.catch_up_bytes, options.slow_follower_bytes, options.lease_reads, options.batch_seconds)
    assert [(type(one), one) for one in got] == [(int, 4_000_000), (int, 2**62), (bool, True), (float, 0.125)]
    assert Limits(queued_messages=0.5).queued_messages == 1
    with pytest.raises(ValueError, match="catch_up_entries is nan"):
        GroupOptions(catch_up_entries=math.nan)


def test_two_hosts_serve_with_such_options():
    async def test():
        limits = Limits(queued_messages=1e4, queued_bytes=math.inf, message_bytes=9e6, write_seconds=10)
        options = GroupOptions(promise_lease=1, lease_reads=0, catch_up_entries=1e3, request_seconds=30)
        founders = {1: _free_address(), 2: _free_address()}
        given = {"cluster": "c", "founders": founders, "limits": limits, "tick_seconds": Fraction(1, 50)}
        async with (
            await Host.open(HostOptions(node=1, **given)) as one,
            await Host.open(HostOptions(node=2, **given)) as two,
        ):
            groups = [await host.open_group("g", Total(), options=options) for host in (one, two)]
            assert [await group.propose(b"abc", forward=1) for group in groups] == [b"3", b"6"]

    asyncio.run(test())


def test_the_methods_of_a_log_may_return_anything():
    class Talkative(MemoryLog):
        def commit(self, records):
            super().commit(records)
            return len(records)

        def maintain(self):
            return "nothing to do"

    async def test():
        options = HostOptions(cluster="c", node=1, founders={1: _free_address()}, tick_seconds=0.02)
        log = Talkative(cluster="c", cluster_id=cluster_id("c", options.founders), node=1)
        async with await Host.open(options, store=log) as host:
            assert await (await host.open_group("g", Total())).propose(b"abc") == b"3"

    asyncio.run(test())
