"""No request to the store leaves cyclic garbage, on a node or in its client."""

import asyncio
from contextlib import aclosing

import aiohttp
import pytest
from garbage import cancelled, fails, our_cycles
from store_cluster import StoreCluster

from examples.raftexample.client import (
    BadRequestError,
    Client,
    ConditionFailedError,
    Once,
    RefusedError,
    UnknownOutcomeError,
    write_all,
)


async def watch_once(client, node):
    async with aclosing(client.watch(node, "w")) as watch:
        await anext(watch)
        await client.put(node, "w", b"1")
        await anext(watch)


async def watch_for_ever(client, node):
    async for _ in client.watch(node, "idle"):
        pass


async def put_once(client, node):
    await client.put(node, "a", b"1", once=Once(await client.register(node), 1))


async def use_a_lease(client, node):
    lease = await client.grant(node, 600)
    await client.put(node, "leased", b"1", lease=lease)
    await client.renew(node, lease)
    await client.lease(node, lease)
    await client.revoke(node, lease)
    await fails(RefusedError, client.renew(node, lease))
    await fails(RefusedError, client.run(node, {"do": [{"put": "a", "value": "", "lease": lease}]}))


async def get(url):
    async with aiohttp.ClientSession() as session, session.get(url) as response:
        assert response.status == 200
        await response.read()


async def put_and_hang_up(urls, node):
    async with Client(urls) as client:
        await client.put(node, "a", b"1")


async def count(urls, node):
    async with Client(urls) as client:
        requests = {
            "put": lambda: client.put(node, "a", b"1"),
            "long put": lambda: client.put(node, "long", bytes(300_000)),
            "put in a session": lambda: put_once(client, node),
            "get": lambda: client.get(node, "a"),
            "stale get": lambda: client.get(node, "a", stale=True),
            "absent key": lambda: client.get(node, "none"),
            "delete": lambda: client.delete(node, "long"),
            "page": lambda: client.page(node),
            "transaction": lambda: client.transact(node, write_all({b"a": b"2"})),
            "results": lambda: client.run(node, {"do": [{"get": "a"}, {"delete_prefix": "long"}]}),
            "lease": lambda: use_a_lease(client, node),
            "failed condition": lambda: fails(ConditionFailedError, client.put(node, "a", b"1", revision=0)),
            "expired session": lambda: fails(Exception, client.put(node, "a", b"1", once=Once(999_999, 1))),
            "wrong transaction": lambda: fails(BadRequestError, client.transact(node, {"none": 1})),
            "refused transfer": lambda: fails(RefusedError, client.transfer(node, 9)),
            "answered watch": lambda: watch_once(client, node),
            "cancelled watch": lambda: cancelled(watch_for_ever(client, node), 0.01),
            "status": lambda: client.status(node),
            "members": lambda: client.members(node),
            "connection": lambda: put_and_hang_up(urls, node),
            **{path: lambda path=path: get(urls[node] + path) for path in ("/-/ready", "/-/metrics", "/-/overview")},
        }
        return await our_cycles(requests, settle=0.01, times=2)


async def count_without_quorum(urls, node):
    def failing(*calls):
        return asyncio.gather(*(fails((RefusedError, UnknownOutcomeError), call) for call in calls))

    async with Client(urls) as client:
        requests = {
            "no quorum": lambda: failing(
                client.put(node, "a", b"1"),
                client.get(node, "a"),
                client.page(node),
                client.register(node),
                client.transact(node, write_all({b"a": b"2"})),
            ),
            "node that is down": lambda: failing(client.get(3 - node, "a")),
        }
        return await our_cycles(requests, settle=0.01, times=1)


@pytest.mark.long
def test_requests_leave_no_reference_cycles_on_leader_or_follower(tmp_path):
    with StoreCluster(tmp_path, 2) as cluster:
        leader = cluster.leader()
        assert [cluster.run(count(cluster.urls(), node)) for node in (leader, 3 - leader)] == [{}, {}]


@pytest.mark.long
@pytest.mark.extended
def test_requests_without_a_quorum_leave_no_reference_cycles(tmp_path):
    with StoreCluster(tmp_path, 2) as cluster:
        urls, leader = cluster.urls(), cluster.leader()
        cluster.stop(3 - leader)
        assert cluster.run(count_without_quorum(urls, leader)) == {}
