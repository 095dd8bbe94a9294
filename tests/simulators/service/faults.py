"""The faults that the service simulator injects into nodes and clients, in addition to the common faults."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Final

import msgspec

from pyraft.service import ChangeRefusedError, HostError, Node
from pyraft.service.statemachine.protocol_versions import LEVELS
from pyraft.service.store.state import StoreState
from rafttest.service import ClusterNode
from rafttest.virtual.fault_loop import COMMON_FAULTS
from rafttest.virtual.machine import VirtualMachine
from rafttest.virtual.process import Process
from tests.simulators.service.cluster import SimulatedCluster
from tests.simulators.service.invariants import Checker
from tests.simulators.service.node_faults import NodeFaults
from tests.simulators.service.options import Options
from tests.simulators.service.workload import Workload

_FIRST_CLIENT: Final = 1001
_MAX_MEMBERS: Final = 4
_HIGHEST_LATENCY: Final = 1.0
_AWAY_SECONDS: Final = 4.0
"""How long the `away` fault keeps a member down: longer than most leases plus their allowed lateness."""
_INSTALL_TICKS: Final = 20
_MIN_DOWNTIME: Final = 2.0
"""The minimum downtime of a restore in seconds, because epochs are whole seconds of wall-clock time."""


class Nemesis(NodeFaults[ClusterNode]):
    """Injects the faults and runs the client processes."""

    pause_seconds = 1.5  # Long enough that many pauses outlast a lock's lease.

    def __init__(
        self,
        cluster: SimulatedCluster,
        workload: Workload,
        checker: Checker,
        tasks: asyncio.TaskGroup,
        random: Random,
        options: Options,
    ) -> None:
        super().__init__(cluster, checker, tasks, random, options.pace)
        self._cluster = cluster
        self._workload = workload
        self._checker = checker
        self._options = options
        self._faults = options.faults
        self._clients: dict[int, VirtualMachine] = {}

    async def start(self) -> None:
        """Give each node a random clock rate and start it, then start the clients and the faults."""
        cluster = self._cluster
        for node in cluster:
            node.clock_rate = self._random_clock_rate()
        await cluster.start()
        level = 1 if "level" in self._faults else LEVELS.newest
        await self.until(lambda: all(node.node.machine.cluster and node.node.level == level for node in cluster))
        for number in range(_FIRST_CLIENT, _FIRST_CLIENT + self._options.clients):
            self._clients[number] = VirtualMachine(cluster.network, number)
            self._start_client(self._clients[number])
        causes = {
            "stop": self._stop,
            "transfer": self._transfer,
            "snapshot": self._snapshot,
            "clients": self._disturb_client,
            "upgrade": self._upgrade,
            "latency": self._change_latency,
            "late": self._delay_answers,
            "members": self._change_members,
            "restore": self._restore,
            "level": self._raise_protocol_version,
            "away": self._stay_away,
            "reload": self._reload,
        }
        for name, cause in causes.items():
            self.add(name, cause)
        self.add("slow-disk", self._slow_down_a_disk, COMMON_FAULTS["slow-disk"].mean_seconds)
        self.begin(self._faults)

    async def heal(self) -> bool:
        """End the faults, restart members as needed so that all run version 2, and return True."""
        await self.end()
        self._checker.note("heal")
        for node in self._cluster.members:
            if node.service is not self._workload.services[2]:
                self.check(node)
                await node.restart(self._workload.services[2])
        return True

    def nodes(self) -> list[ClusterNode]:
        return self._cluster.members

    def weight(self, node: ClusterNode) -> int:
        """Make faults choose the leader twice as often as other nodes."""
        return 2 if node.node.group.leader == node.id else 1

    def _random_clock_rate(self) -> float:
        return 1 + self._random.choice((-1, 0, 1)) * self._checker.drift

    def _holders(self) -> list[Process]:
        return [process for held, process in self._checker.holders.values() if held.until and process.is_alive]

    @asynccontextmanager
    async def _some_node(self, what: str) -> AsyncIterator[ClusterNode]:
        """Reserve a node that no other fault is using, and count the coverage point `what`."""
        async with self.take() as node:
            self._checker.note(f"{what} {node.id}", what)
            yield node

    async def _reserve_when_free(self, node: ClusterNode) -> None:
        await self.until(lambda: not self.is_busy(node))
        self.reserve(node)

    # -- nodes

    async def _stop(self) -> None:
        async with self._some_node("stops") as node:
            await node.stop()
            await self.restart(node)

    async def restart(self, node: ClusterNode) -> None:
        """Restart the node after a delay, possibly with another application version."""
        await self.wait(0.5)
        services, service = self._workload.services, node.service
        if "rollback" in self._faults:
            service = services[self._random.choice((1, 2))]
            self._checker.note("start", "rollbacks" if (node.service, service) == (services[2], services[1]) else "")
        elif "upgrade" in self._faults:
            service = services[2]
        await node.restart(service)

    def _slow_down_a_disk(self) -> None:
        self.slow_disk()
        self._cluster.note_slow_disks()

    async def _transfer(self) -> None:
        async with self._some_node("transfers") as node:
            with suppress(HostError):
                await node.run(node.node.group.transfer(self._random.choice(self._cluster.members).id))

    async def _snapshot(self) -> None:
        async with self._some_node("snapshots") as node:
            with suppress(HostError):
                await node.run(node.node.group.snapshot(seconds=self._options.pace))

    async def _reload(self) -> None:
        """Kill a node just after it has made a snapshot."""
        async with self._some_node("reloads") as node:
            try:
                await node.run(node.node.group.snapshot(seconds=self._options.pace))
            except HostError:
                return
            await self._kill_and_restart(node, "restarts from an own snapshot")

    async def _stay_away(self) -> None:
        """Keep a member down until it needs a snapshot, then kill it again just after it installs the snapshot."""
        cluster, options = self._cluster, self._options
        if len(cluster.members) < 3:
            return
        async with self._some_node("long absences") as node:
            node.kill()
            await asyncio.sleep(_AWAY_SECONDS * options.pace)
            for other in list(cluster.members):
                with suppress(HostError):
                    await other.run(other.node.group.snapshot(seconds=options.pace))
            cluster.installed.discard(node)
            await self.restart(node)
            with suppress(TimeoutError):  # another fault may keep the snapshot from coming
                async with asyncio.timeout(_INSTALL_TICKS * options.tick):
                    await self.until(lambda: node in cluster.installed)
            if node in cluster.installed:
                await self._kill_and_restart(node, "restarts from an installed snapshot")

    async def _kill_and_restart(self, node: ClusterNode, point: str) -> None:
        await self.wait(0.05)
        self.check(node)
        node.kill(loses_power=self._random.random() < 0.5)
        self._checker.note(f"kill {node.id}", point)
        await self.restart(node)

    async def _upgrade(self) -> None:
        if "rollback" in self._faults:  # a node that is rolled back during an upgrade stops, by design
            return
        async with self._some_node("upgrades") as node:
            try:
                await node.upgrade(2)
            except ChangeRefusedError:
                self._checker.note("refused", "upgrades refused")
            except HostError:
                return

    async def _raise_protocol_version(self) -> None:
        async with self._some_node("attempts to raise the level") as node:
            if node.node.level == LEVELS.newest:
                return
            # the upgrade would also activate application version 2
            if "rollback" in self._faults and node.service is self._workload.services[2]:
                return
            with suppress(HostError):
                await node.upgrade()
            if node.node.level == LEVELS.newest:
                self._checker.note("raised", "levels raised")

    # -- the network

    async def _change_latency(self) -> None:
        """Temporarily make the network latency lower or higher than the nodes were configured for."""
        usual = self._options.latency
        self._cluster.latency = min(max(usual, 0.03) * 10 ** self._random.uniform(-0.5, 1.2), _HIGHEST_LATENCY)
        self._checker.note(f"latency {self._cluster.latency:.3f}", "changes of latency")
        await self.wait(1.5)
        self._cluster.latency = usual

    async def _delay_answers(self) -> None:
        """Delay responses to a lock holder, within its lease. Then perhaps block its requests for longer than the
        lease.
        """
        cluster, ttl = self._cluster, self._options.ttl
        if not (holders := self._holders()):
            return
        machine = self._random.choice(holders).machine
        delay = cluster.late[machine] = ttl * self._random.uniform(0.3, 0.5)
        self._workload.staying.add(machine)
        self._checker.note(f"late {machine} {delay:.3f}", "late answers to a holder")
        await asyncio.sleep(ttl * self._random.uniform(0.3, 0.8))
        if self._random.random() < 0.7:
            self._checker.note(f"silent {machine}")
            ways = {(machine, node.id) for node in cluster.members}
            cluster.network.cut |= ways
            await asyncio.sleep(1.3 * ttl)
            cluster.network.open(ways)
        self._workload.staying.remove(machine)
        cluster.late[machine] = 0.0
        await asyncio.sleep(delay)  # delayed messages are still in flight
        del cluster.late[machine]

    # -- members and restores

    async def _change_members(self) -> None:
        cluster = self._cluster
        if cluster.is_changing:
            return
        cluster.is_changing = True
        size, old = len(cluster.members), self._random.choice(cluster.members)
        what = self._random.choice(["replaced"] + ["added"] * (size < _MAX_MEMBERS) + ["removed"] * (size > 1))
        if what != "removed":
            await self._add()
        if what != "added":
            await self._remove(old)
        self._checker.note(f"members {[node.id for node in cluster.members]}", f"members {what}")
        cluster.is_changing = False

    async def _add(self) -> None:
        node = self._cluster.new_joiner(self._workload.services[2])
        self._checker.note(f"join {node.id}")
        node.clock_rate = self._random_clock_rate()
        self.reserve(node)
        await node.restart()
        self.release(node)
        await self.until(lambda: node.is_up and node.id in (now := node.node.group.members).voters and not now.goal)

    async def _remove(self, node: ClusterNode) -> None:
        cluster = self._cluster
        self._checker.note(f"remove {node.id}")
        self._workload.leaving.add(node.id)
        while True:
            asked = self._random.choice([one for one in cluster.members if one is not node])
            with suppress(HostError):
                await asked.run(asked.node.group.change(remove=[node.id]))
                break
            await self.wait(0.3)
        await self._reserve_when_free(node)
        self.check(node)
        node.kill()
        cluster.members.remove(node)
        for client in self._clients.values():  # restart the clients with the new addresses
            self._start_client(client)

    async def _restore(self) -> None:
        """Take a backup, kill all nodes a little later, and bootstrap a new cluster from it at the same addresses."""
        cluster, archive = self._cluster, b""
        async with self._some_node("backups") as node:
            with suppress(HostError):
                archive = await node.run(_back_up(node.node))
        await self.wait(1.0)
        if not archive or cluster.is_changing:
            return
        cluster.is_changing = True
        for node in cluster.members:
            await self._reserve_when_free(node)
        for node in cluster.members:
            self.check(node)
            node.kill()
        # let old leases expire: locks do not exclude holders in another cluster
        await asyncio.sleep(max(self._options.ttl, _MIN_DOWNTIME))
        self._checker.end_cluster()
        saved = cluster.restore(archive)
        values = {key.decode(): msgspec.msgpack.decode(pair[0]) for key, pair in saved.keys.pairs.items()}
        await cluster.start()
        for node in cluster.members:
            self.release(node)

        def begun() -> list[StoreState]:
            states = [node.state(StoreState) for node in cluster.members if node.is_up]
            return [state for state in states if state.epoch > saved.epoch]

        await self.until(begun)
        self._checker.begin_cluster(begun()[0].keys.history.oldest - 1, values)
        cluster.is_changing = False

    # -- clients

    def _start_client(self, machine: VirtualMachine) -> None:
        """Start a client on `machine`, replacing any client that runs there."""
        machine.clock_rate = self._random_clock_rate()
        machine.start()
        seconds, forward = 3.0 * self._options.pace, "forward" in self._faults
        client = self._cluster.client(self._workload.services[1], seconds=seconds, forward=forward)
        machine.run(self._workload.use(client))

    async def _disturb_client(self) -> None:
        if not self._clients:
            return
        holding = [self._clients[one.machine] for one in self._holders() if one.machine in self._clients]
        machine = self._random.choice(holding or list(self._clients.values()))
        self._checker.note(f"disturb {machine.number}")
        if self._random.random() < 0.5:
            machine.pause()
            await self.wait(self.pause_seconds)
            machine.resume()
        else:
            self._start_client(machine)


async def _back_up(node: Node) -> bytes:
    return b"".join([piece async for piece in node.group.backup()])
