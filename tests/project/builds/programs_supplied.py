"""Programs that give `pyraft.host` objects of their own, whose attributes and results are the places."""

import asyncio
from random import Random

from programs_host import CLIENT_PORT, FOUNDERS, Lines, options_of, start_pair

from pyraft import WritableStorage
from pyraft.host import (
    Client,
    ClientLimits,
    ClientServer,
    GroupOptions,
    Host,
    HostOptions,
    Listener,
    LogStore,
    MemoryFiles,
    MemoryLog,
    SnapshotStore,
    SqliteStateMachine,
    Streams,
    TcpStreams,
    cluster_id,
)


class Machine(Lines):
    def __init__(self, trial):
        super().__init__()
        self._supply = trial.supply
        self.version = trial.supply("StateMachine.version", 1)
        self.captures_in_thread = trial.supply("StateMachine.captures_in_thread", False)
        self.snapshot_problem = trial.supply("StateMachine.snapshot_problem", "")
        self.has_partial_digest = trial.supply("StateMachine.has_partial_digest", False)

    def apply(self, requests):
        replies = [self._supply("StateMachine.apply()[0]", reply) for reply in super().apply(requests)]
        return self._supply("StateMachine.apply()", replies)

    def capture(self):
        data = super().capture()()
        return self._supply("StateMachine.capture()", lambda: self._supply("StateMachine.capture()()", data))

    def install(self, data):
        super().install(data)
        return self._supply("StateMachine.install()", None)

    def digest(self):
        return self._supply("StateMachine.digest()", b"%d" % len(self.lines))


class AsyncMachine(Lines):
    def __init__(self, trial):
        super().__init__()
        self._supply = trial.supply

    async def apply(self, requests):
        await asyncio.sleep(0)
        replies = [self._supply("AsyncStateMachine.apply()[0]", reply) for reply in super().apply(requests)]
        return self._supply("AsyncStateMachine.apply()", replies)

    def capture(self):
        return self._supply("AsyncStateMachine.capture()", super().capture())


class DurableMachine:
    """Its disk is a dict."""

    def __init__(self, trial, disk):
        self.lines = list(disk.get("lines", ()))
        self._disk = disk
        self._trial = trial
        self._supply = trial.supply

    def apply(self, requests):
        self.lines += [request.data for request in requests]
        return [b"done"] * len(requests)

    def saved(self):
        return self._supply("DurableStateMachine.saved()", self._disk.get("saved", b""))

    def save(self, saved):
        self._disk.update(saved=saved, lines=list(self.lines))
        return self._supply("DurableStateMachine.save()", None)

    def sync(self):
        return self._supply("DurableStateMachine.sync()", None)

    def reclaim_space(self):
        return self._supply("DurableStateMachine.reclaim_space()", False)

    def capture(self):
        return self._supply("DurableStateMachine.capture()", Captured(self._trial, self._disk["lines"]))

    def install_files(self, reader):
        self.lines = self._trial.call(reader.read, "lines").split()
        self.save(reader.saved)
        return self._supply("DurableStateMachine.install_files()", None)


class Captured:
    def __init__(self, trial, lines):
        self._trial = trial
        self._supply = trial.supply
        self._lines = lines

    def write(self, writer):
        with self._trial.call(writer.open, "lines") as file:
            file.write(b" ".join(self._lines))
        return self._supply("Capture.write()", None)

    def close(self):
        return self._supply("Capture.close()", None)


async def join_and_restart(make_machine, make_log=lambda log: log, make_streams=lambda: None, listener=None):
    """Node 2 joins by a snapshot, and node 1 starts again from its own. Return the state of each."""
    founders = {1: FOUNDERS[1]}
    first_log = MemoryLog(cluster="c", cluster_id=cluster_id("c", founders), node=1, random=Random(1).getrandbits)
    files = MemoryFiles()
    group_options = GroupOptions(catch_up_entries=0)

    def open_first():
        options = HostOptions(cluster="c", node=1, data_dir=None, founders=founders)
        return Host.open(options, store=make_log(first_log), snapshots=SnapshotStore(files), streams=make_streams())

    second_log = MemoryLog(cluster="c", cluster_id="", node=2, random=Random(2).getrandbits)
    second_options = HostOptions(cluster="c", node=2, data_dir=None, join=[FOUNDERS[1]], listen=FOUNDERS[2])
    async with await open_first() as host:
        group = await host.open_group("g", make_machine(1), options=group_options, listener=listener)
        await group.campaign()
        await group.propose(b"one")
        await group.snapshot(seconds=1)
        await group.change(learners={2: FOUNDERS[2]})
        async with await Host.open(second_options, store=make_log(second_log), snapshots=SnapshotStore()) as second:
            joined = make_machine(2)
            other = await second.open_group("g", joined, options=group_options, listener=listener)
            await other.propose(b"two")
            repr(other.status())
    first_log.reopen()
    async with await open_first() as host:
        restarted = make_machine(1)
        await host.open_group("g", restarted, options=group_options)
    return joined.lines, restarted.lines


async def supply_a_machine(trial):
    return await join_and_restart(lambda node: Machine(trial))


async def supply_an_async_machine(trial):
    return await join_and_restart(lambda node: AsyncMachine(trial))


async def supply_a_durable_machine(trial):
    disks = {1: {}, 2: {}}
    return await join_and_restart(lambda node: DurableMachine(trial, disks[node]))


async def supply_a_sqlite_machine(trial):
    class Echo(SqliteStateMachine):
        def set_up_connection(self, connection):
            return trial.supply("SqliteStateMachine.set_up_connection()", None)

        def apply_request(self, connection, request):
            return trial.supply("SqliteStateMachine.apply_request()", request.data)

    machine = Echo(trial.supply("SqliteStateMachine(directory)", "state"))
    try:
        async with await Host.open(HostOptions(cluster="c", node=1, data_dir=None, founders={1: FOUNDERS[1]})) as host:
            group = await host.open_group("g", machine)
            await group.campaign()
            return await group.propose(b"one")
    finally:
        machine.close()


async def supply_a_listener(trial):
    return await join_and_restart(lambda node: Lines(), listener=trial.stand_in(Listener, Listener()))


async def supply_a_log(trial):
    class Log:
        def __init__(self, log):
            self._log = log

        def __getattr__(self, name):
            return getattr(self._log, name)

        def load(self, group):
            return trial.stand_in(WritableStorage, self._log.load(group))

    return await join_and_restart(lambda node: Lines(), make_log=lambda log: trial.stand_in(LogStore, Log(log)))


async def supply_streams(trial):
    """The user's network hands the protocol the bytes that it has read."""

    class Relay(asyncio.Protocol):
        def __init__(self, protocol):
            self.connection_made = protocol.connection_made
            self.connection_lost = protocol.connection_lost
            self._protocol = protocol

        def data_received(self, data):
            self._protocol.data_received(trial.supply("Streams:data_received(data)", data))

    class OwnStreams(Streams):
        def __init__(self):
            self._tcp = TcpStreams()

        async def connect(self, address, protocol_factory):
            return await self._tcp.connect(address, lambda: Relay(protocol_factory()))

        async def listen(self, address, protocol_factory):
            return await self._tcp.listen(address, lambda: Relay(protocol_factory()))

    pair = await start_pair(await Host.open(options_of(1), streams=OwnStreams()))
    return await pair.finish()


async def supply_callbacks_for_clients(trial):
    def query(data):
        return trial.supply("query()", b"answer")

    def check(data):
        return trial.supply("check()", None)

    def hold(data, answer):
        asyncio.get_running_loop().call_later(0.1, answer)
        return trial.supply("hold()", lambda: None)

    pair = await start_pair()
    async with ClientServer(ClientLimits()) as server:
        server.add(pair.group, query, check, hold=hold)
        server.redirect(lambda name: trial.supply("where()", None))
        await server.start(CLIENT_PORT)
        async with Client([CLIENT_PORT], group="g", seconds=1.0) as client:
            results = await client.propose(b"one"), await client.read(b"query"), await client.wait(b"query")
    return await pair.finish(results)


async def supply_a_waiter(trial):
    class Waiter:
        reply = None

        def done(self):
            return trial.supply("Waiter.done()", False)

        def set_result(self, result):
            self.reply = result
            return trial.supply("Waiter.set_result()", None)

    pair = await start_pair()
    waiter = Waiter()
    pair.group.begin_request(waiter, b"one")
    await pair.group.propose(b"two")
    return await pair.finish(waiter.reply)


PROGRAMS = (
    supply_a_machine,
    supply_an_async_machine,
    supply_a_durable_machine,
    supply_a_sqlite_machine,
    supply_a_listener,
    supply_a_log,
    supply_streams,
    supply_callbacks_for_clients,
    supply_a_waiter,
)
