"""An operator of a virtual cluster, with the real `AdminClient` and handlers, and random faults to work among."""

import asyncio
from functools import partial
from random import Random

import msgspec
from virtual_cluster import Cluster
from virtual_hosts import Hosts

from pyraft.admin import AdminClient, UnavailableError
from pyraft.admin.operations import Operations, Query
from pyraft.host import HostError


def admin_of(hosts: Hosts, ids) -> AdminClient:
    """Return a client that can ask the nodes `ids` for their status, and have them probe. It uses no HTTP."""
    urls = {f"http://10.0.0.{id}:9000": id for id in ids}

    async def ask(url, request, answer, seconds, query, body=None, *, node=0):
        id = urls[url]
        if id not in hosts.hosts:
            raise UnavailableError("nothing listens there", "unreachable")
        if hosts.processes[id].is_paused:
            await asyncio.sleep(seconds)
            raise UnavailableError("no answer", "timeout")
        if request == "GET /-/health":
            return None
        operations = Operations(hosts.hosts[id], "")
        handler = {"GET /-/status": partial(operations.status, url=url), "GET /-/probe": operations.probe}[request]
        return msgspec.json.decode((await hosts.on(id, handler(None, Query(**query)))).body, type=answer)

    admin = AdminClient(list(urls))
    admin._channel.ask = ask
    return admin


def awake(cluster: Cluster) -> list[int]:
    """Return the ids of the nodes that are neither dead nor frozen."""
    return [id for id in sorted(cluster.nodes) if not cluster.hosts.processes[id].is_paused]


async def troubled(random: Random) -> tuple[Cluster, list[str]]:
    """Return a cluster of three to seven voters, idle or under writes, and the faults that it has just met."""
    cluster = await Cluster.open(random.choice([3, 3, 4, 4, 5, 5, 5, 6, 7]))
    leader, ids, network = await cluster.leader(), sorted(cluster.nodes), cluster.hosts.network
    await leader.group.propose(b"first")
    await asyncio.sleep(random.choice([3, 8]))
    faults = []

    async def write():
        while True:
            cluster.watch(cluster.nodes[random.choice(awake(cluster))].group.propose(b"load"))
            await asyncio.sleep(0.2)

    if random.random() < 0.5:
        faults.append("writes")
        cluster.watch(write())
    for _ in range(random.choice([1, 1, 2, 2, 3])):
        a, b = random.sample(ids, 2)
        kind = random.choice(["cut", "cut", "one-way cut", "dead", "dark", "frozen", "hung", "slow disk", "slow link"])
        if "cut" in kind:
            network.cut |= {(a, b), (b, a)} if kind == "cut" else {(a, b)}
        elif a not in awake(cluster) or len(awake(cluster)) < 3:
            continue
        elif kind in ("dead", "dark"):
            if kind == "dark":
                cluster.hosts.cut_off(a)
            await cluster.crash(a)
        elif kind == "frozen":
            cluster.hosts.machines[a].pause()
        elif kind == "hung":
            cluster.disks[a].is_stuck = True
        elif kind == "slow disk":
            cluster.disks[a].seconds = random.choice([0.3, 1, 2])
        else:
            network.link_seconds[a] = random.choice([0.05, 0.15])
        faults.append(f"{kind} {a} {b}" if "cut" in kind else f"{kind} {a}")
    await asyncio.sleep(random.choice([0.01, 1, 6, 20]))
    return cluster, faults


async def serves(cluster: Cluster) -> bool:
    """Return True if some node commits a write within a minute."""

    async def write(node):
        while True:
            try:
                return await node.group.propose(b"after")
            except HostError:
                await asyncio.sleep(1)

    writes = [cluster.watch(write(cluster.nodes[id])) for id in awake(cluster)]
    done, pending = await asyncio.wait(writes, timeout=60, return_when=asyncio.FIRST_COMPLETED)
    for one in pending:
        one.cancel()
    return bool(done)
