"""A node that has received nothing does not call the store empty."""

import asyncio

import pytest
import virtual_time
from store_node import node_of, serving
from waiting import until

from pyraft.processes import free_ports

pytestmark = pytest.mark.slow

STALE_READS = (
    "/a?consistency=stale",
    "/a?max_age=inf",
    "/a?consistency=stale&forward=true",  # This one does not take the fast path.
    "/-/keys?consistency=stale",
)


async def statuses(ask):
    return [status for status, _, _ in await asyncio.gather(*(ask("GET", path) for path in STALE_READS))]


def run(scenario):
    virtual_time.run(scenario, real_seconds=0.001)


def test_joining_node_refuses_stale_reads_until_it_is_added(tmp_path):
    old, new = (f"127.0.0.1:{port}" for port in free_ports(2))

    async def scenario():
        async with (
            serving(tmp_path / "1", "--cluster", old) as member,
            node_of(tmp_path / "2", "--id", "2", "--join", old, "--listen", new) as joining,
        ):
            await member("PUT", "/a", b"value")
            assert await statuses(joining) == [503] * 4
            await member.node.group.change(learners={2: new})
            await until(lambda: joining.node.store.get(b"a"))
            assert await statuses(joining) == [200] * 4

    run(scenario())


def test_initial_member_refuses_stale_reads_before_the_first_election(tmp_path):
    async def scenario():
        async with node_of(tmp_path, "--cluster", ",".join(f"127.0.0.1:{port}" for port in free_ports(3))) as ask:
            await until(lambda: ask.node.group.members.ids)  # It applies the initial members after its first sync.
            assert await statuses(ask) == [503] * 4

    run(scenario())
