"""Programs that pass arguments to `pyraft.host`. Each ends with `Pair.finish`, which shows harm that comes later."""

import asyncio
from dataclasses import dataclass

from pyraft.host import (
    CheckByCaller,
    Client,
    ClientLimits,
    ClientNumber,
    ClientServer,
    Group,
    GroupOptions,
    Host,
    HostOptions,
    Limits,
    Listener,
    MemoryFiles,
    MemoryLog,
    SnapshotStore,
    Versions,
    backup,
    cluster_id,
    serve_clients,
)

FOUNDERS = {1: "10.0.0.1:7001", 2: "10.0.0.1:7002"}
CLIENT_PORT = "10.0.0.1:8001"
ELSEWHERE = "10.0.0.1:7003"


class Lines:
    """A state machine that keeps all requests."""

    def __init__(self, versions=None):
        self.lines = []
        self.versions = versions or Versions(2)
        self.version = 1

    def apply(self, requests):
        for request in requests:
            self.version = self.versions.requested(request.data) or self.version
            self.lines.append(request.data)
        return [b"done"] * len(requests)

    def capture(self):
        data = b"\n".join(self.lines)
        return lambda: data

    def install(self, data):
        self.lines = data.split(b"\n")


@dataclass
class Pair:
    """Two nodes with the group `g`. `host` and `group` are those of node 1, which leads."""

    host: Host
    other_host: Host
    group: Group
    other_group: Group
    lines: Lines

    async def finish(self, *results):
        """Write and read on both nodes, and close them; return `results` and all that was applied."""
        await self.other_group.propose(b"last")
        await self.group.read()
        await asyncio.sleep(0.1)
        repr(self.group.status())
        for host in (self.host, self.other_host):
            if host.failure.done():
                raise host.failure.result()
            await host.close()
        return results, self.lines.lines


def options_of(node, **more):
    return HostOptions(cluster="c", node=node, founders=FOUNDERS, **{"data_dir": None, **more})


async def start_pair(host=None, options=None, open_group=None):
    host = host or await Host.open(options_of(1))
    other_host = await Host.open(options_of(2))
    lines = Lines()
    group = await (open_group(host, lines) if open_group else host.open_group("g", lines, options=options))
    other_group = await other_host.open_group("g", Lines(), options=options)
    await asyncio.sleep(0.05)
    await group.campaign()
    return Pair(host, other_host, group, other_group, lines)


async def give_host_options(trial):
    limits = trial.call(Limits)
    options = trial.call(
        HostOptions, cluster="c", node=1, data_dir=None, founders=FOUNDERS, limits=limits, client_address=CLIENT_PORT
    )
    pair = await start_pair(await Host.open(options))
    return await pair.finish()


async def give_group_options(trial):
    options = trial.call(GroupOptions)
    trial.call(options.check_fit, Limits())
    pair = await start_pair(options=options)
    await pair.group.register_client()
    return await pair.finish(await pair.group.snapshot() > 0)


async def open_a_host(trial):
    log = trial.call(MemoryLog, cluster="c", cluster_id=cluster_id("c", FOUNDERS), node=1)
    snapshots = trial.call(SnapshotStore, MemoryFiles(), free_bytes=256 << 20)
    pair = await start_pair(await trial.call(Host.open, options_of(1), store=log, snapshots=snapshots))
    return await pair.finish(await pair.group.snapshot() > 0)


async def open_a_group(trial):
    def open_group(host, lines):
        lines.versions = trial.call(Versions, 2)
        return trial.call(host.open_group, "g", lines, founders=[1, 2], options=GroupOptions(), listener=Listener())

    pair = await start_pair(open_group=open_group)
    return await pair.finish()


async def ask_a_host(trial):
    pair = await start_pair()
    host = pair.host
    trial.call(host.add_node, 3, ELSEWHERE)
    trial.call(host.watch_joiners, print)
    address = trial.call(host.addresses_of, 2).address
    return await pair.finish(address, trial.call(host.release_of, 2) != "", trial.call(host.founding_of, "g") != 0)


async def drain_a_host(trial):
    pair = await start_pair()
    await pair.group.read()
    return await pair.finish(await trial.call(pair.host.drain, seconds=5.0))


async def end_groups(trial):
    async with await Host.open(HostOptions(cluster="c", node=1, data_dir=None, founders={1: FOUNDERS[1]})) as host:
        groups = [await host.open_group(name, Lines()) for name in ("a", "b", "c", "d")]
        await trial.call(groups[0].close)
        await trial.call(host.close_group, "b")
        await trial.call(host.destroy_group, "c")
        trial.call(host.fail, OSError("the disk is full"))
        return [group.closed for group in groups], groups[0].status().why_waiting


async def propose(trial):
    pair = await start_pair()
    group = pair.group
    client = trial.call(ClientNumber, await group.register_client(), 1, 1)
    reply = await trial.call(group.propose, b"one", client=client, term=group.term)
    replies = await trial.call(group.propose_all, [b"two"], term=group.term)
    trial.call(group.submit, b"three")
    return await pair.finish(reply, replies)


async def begin_requests(trial):
    pair = await start_pair()
    group, loop = pair.group, asyncio.get_running_loop()
    session, reply = loop.create_future(), loop.create_future()
    trial.call(group.begin_registration, session)
    client = ClientNumber(int.from_bytes(await asyncio.wait_for(session, 1)), 1)
    pending = trial.call(group.begin_request, reply, b"one", client)
    await asyncio.wait_for(reply, 1)
    trial.call(group.forget_request, pending)
    await trial.call(group.begin_read)
    return await pair.finish(reply.result())


async def ask_a_group(trial):
    pair = await start_pair()
    group = pair.group
    await group.read(
        max_age=trial.supply("Group.read(max_age)", 1.0), forward=trial.supply("Group.read(forward)", True)
    )
    await group.read(quorum=trial.supply("Group.read(quorum)", True))  # It cannot be combined with an age.
    trial.call(group.announce, "feature", 2)
    pair.other_group.announce("feature", 2)
    version = await trial.call(group.upgrade, 2)
    await trial.call(group.require_version, 2)
    return await pair.finish(version, trial.call(group.supported, "feature"), trial.call(group.why_unfit, 2))


async def probe_a_group(trial):
    pair = await start_pair()
    await pair.group.read()
    return await pair.finish(await trial.call(pair.group.probe, without=[2]))


async def change_the_members(trial):
    pair = await start_pair()
    await pair.group.change(priorities={1: 1})
    await pair.group.change(learners={4: "10.0.0.1:7004"})
    arguments = {"add": {2: FOUNDERS[2]}, "learners": {3: ELSEWHERE}, "remove": [4], "priorities": {1: 2}}
    members = await trial.call(pair.group.change, **arguments, version=pair.group.members.version, seconds=2.0)
    return await pair.finish(members.voters, members.learners, members.priorities)


async def move_the_leadership(trial):
    pair = await start_pair()
    await pair.group.read()
    first = await trial.call(pair.group.campaign)
    return await pair.finish(first, await trial.call(pair.group.transfer, 2))


async def save_the_state(trial):
    pair = await start_pair()
    await pair.group.propose(b"one")
    index = await trial.call(pair.group.snapshot)
    pieces = [piece async for piece in trial.call(pair.group.backup)]
    await trial.call(backup.save, pair.group, "one.backup")
    await trial.call(backup.save_archive, pair.group.backup(), "two.backup")
    await trial.call(backup.save_all, pair.host, "all")
    return await pair.finish(index, len(pieces))


async def serve_a_client(trial):
    pair = await start_pair()
    limits = trial.call(ClientLimits)
    check = trial.call(CheckByCaller, len, len)
    async with (
        await trial.call(serve_clients, pair.group, CLIENT_PORT, query=bytes, check=check, limits=limits),
        trial.call(Client, [CLIENT_PORT], group="g", seconds=1.0) as client,
    ):
        results = await trial.call(client.propose, b"one"), await trial.call(client.read, b"query")
    return await pair.finish(results)


async def build_a_client_server(trial):
    pair = await start_pair()
    async with trial.call(ClientServer, ClientLimits()) as server:
        trial.call(server.add, pair.group, bytes, len, hold=lambda query, answer: None)
        trial.call(server.add_local, "node", bytes)
        trial.call(server.redirect, lambda name: None)
        await trial.call(server.start, CLIENT_PORT)
        async with Client([CLIENT_PORT], group="g", seconds=1.0) as client:
            results = await client.propose(b"one"), await trial.call(client.wait, b"query")
            trial.call(server.remove, "g")
    return await pair.finish(results)


PROGRAMS = (
    give_host_options,
    give_group_options,
    open_a_host,
    open_a_group,
    ask_a_host,
    drain_a_host,
    end_groups,
    propose,
    begin_requests,
    ask_a_group,
    probe_a_group,
    change_the_members,
    move_the_leadership,
    save_the_state,
    serve_a_client,
    build_a_client_server,
)
