"""Clients: programs that send requests to a group and record the answers."""

from __future__ import annotations

import asyncio
from math import inf
from random import Random

from pyraft.host import Client, ClientNumber, Host, HostError, NotServedError, SessionExpiredError
from rafttest.host_sim.checker.watched_machine import numbered
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import Node, NotUpError, ProcessDiedError, machine_of
from rafttest.host_sim.simulation import GROUP, SIDE
from rafttest.host_sim.system.process import Process

_PAUSE = 0.15
"""Seconds between two requests of a client, on average."""
_SILENT = 4.0
"""Seconds without any request."""
_ATTEMPTS = 4
_OUTSIDE = 1000
"""The number of the first machine that has a client and no node."""
_PLACE = 8


class Clients:
    """All clients of the main group."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sim = cluster.sim
        self._random = cluster.sim.random

    def begin(self) -> None:
        """Let them ask until faults are over."""
        options = self._sim.options
        for _ in range(options.clients):
            self._sim.begin(self._ask_on())
        for number in range(options.remote_clients):
            process = Process(_OUTSIDE + number)
            self._sim.begin(self._ask_from_outside(), process)

    async def _ask_on(self) -> None:
        session = _Session(self._cluster)
        while not self._sim.is_calm:
            await self._pause()
            serving = self._cluster.serving()
            if not serving:
                continue
            node = self._random.choice(serving)
            group = SIDE if node.machine(SIDE) is not None and self._random.random() < 0.3 else GROUP
            what = self._random.random()
            if what < 0.35:
                await self.read(node, group)
            elif what < 0.6 or group == SIDE:
                await self.propose(node, group)
            elif what < 0.7:
                await self._propose_all(node)
            else:
                await session.propose()

    async def _pause(self) -> None:
        """Wait for the next request of a client; for long once, so that groups come to rest."""
        await asyncio.sleep(self._sim.soon(_PAUSE))
        since = self._sim.loop.now - self._sim.options.faults.get("silence", inf)
        if 0 <= since < _SILENT:
            await asyncio.sleep(_SILENT - since)

    async def read(self, node: Node, name: str = GROUP) -> bool:
        """Read on `node`; return whether that was possible."""
        sim = self._sim
        history, application = sim.history(name), sim.application
        begin, floor = sim.loop.now, len(history.applied)
        query = application.make_query(self._random)

        async def look(host: Host) -> tuple[int, bytes]:
            group = host.groups[name]
            await group.read()
            machine = machine_of(group)
            return machine.place, application.answer(machine.inner, query)

        try:
            place, answer = await node.ask(look)
        except (HostError, NotUpError, ProcessDiedError, KeyError) as error:
            self._check_reason(node, error)
            return False
        sim.count("reads by lease", int(sim.options.group.lease_reads))
        if "clocks" in sim.options.faults:
            sim.count("reads by lease, with clocks that differ", int(sim.options.group.lease_reads))
        sim.count("reads with timings that differ", int("timings" in sim.options.faults))
        history.read(node.id, floor, place, query, answer, begin, sim.loop.now)
        sim.note(f"read {node.id} place={place} group={name}")
        return True

    async def propose(self, node: Node, name: str = GROUP) -> bool:
        """Have something applied by way of `node`; return whether it was answered."""
        request = _Request(self._cluster, name)
        try:
            request.take(await node.ask(lambda host: host.groups[name].propose(request.data)))
        except (HostError, NotUpError, ProcessDiedError, KeyError) as error:
            request.fail(error)
            self._check_reason(node, error)
        request.end()
        return request.is_answered

    async def _propose_all(self, node: Node) -> None:
        """Have several requests applied in their order."""
        requests = [_Request(self._cluster) for _ in range(self._random.randint(2, 4))]
        history = self._sim.history(GROUP)
        data = [request.data for request in requests]
        try:
            replies = await node.ask(lambda host: host.groups[GROUP].propose_all(data))
        except (HostError, NotUpError, ProcessDiedError, KeyError) as error:
            for request in requests:
                request.fail(error)
                request.end()
            return
        for request, reply in zip(requests, replies, strict=True):
            request.take(reply)
            request.end()
        places = [history.places.get(request.number, -1) for request in requests]
        if places != sorted(places):
            self._sim.report("H4", f"requests that were proposed in order were applied at places {places}")
        self._sim.count("requests proposed in order", len(requests))

    def _check_reason(self, node: Node, error: Exception) -> None:
        if isinstance(error, NotServedError) and not error.reason.strip():
            self._sim.report("H9", f"node {node.id} does not serve, and gives no reason")

    async def _ask_from_outside(self) -> None:
        """Use the port for clients, as a program elsewhere does."""
        sim, random = self._sim, Random(self._random.getrandbits(32))
        while not sim.is_calm:
            await self._pause()
            addresses = [node.client_address() for node in self._cluster.members()]
            if not addresses:
                continue
            async with Client(addresses, seconds=2.0, limits=sim.options.limits, random=random.random) as client:
                for _ in range(random.randint(1, 12)):
                    await self._ask_client(client)

    async def _ask_client(self, client: Client) -> None:
        sim = self._sim
        history = sim.history(GROUP)
        if self._random.random() < 0.4:
            begin, floor, query = sim.loop.now, len(history.applied), sim.application.make_query(self._random)
            try:
                answer = await client.read(query)
            except HostError:
                return
            place = int.from_bytes(answer[:_PLACE])
            history.read(0, floor, place, query, answer[_PLACE:], begin, sim.loop.now)
            sim.count("reads from outside")
            return
        requests = [_Request(self._cluster) for _ in range(self._random.choice((1, 1, 3)))]
        outcomes = await asyncio.gather(*(client.propose(one.data) for one in requests), return_exceptions=True)
        for request, outcome in zip(requests, outcomes, strict=True):
            if isinstance(outcome, bytes):
                request.take(outcome)
                sim.count("requests from outside")
            elif isinstance(outcome, SessionExpiredError):
                request.is_doubtful = True
            elif isinstance(outcome, Exception):
                request.fail(outcome)
            request.end()


class _Request:
    """One request, however often it is tried."""

    def __init__(self, cluster: Cluster, group: str = GROUP) -> None:
        self._sim = cluster.sim
        self._history = cluster.sim.history(group)
        self.number = self._sim.next_number()
        bare = self._sim.application.make_request(self._sim.random, self.number)
        self.data = numbered(self.number, bare)
        self.is_doubtful = False
        """An attempt may have an effect."""
        self.is_answered = False
        self._history.ask(self.number, bare, self._sim.loop.now)

    def take(self, reply: bytes) -> None:
        """Take an answer."""
        sim = self._sim
        self.is_answered = True
        sim.note(f"answer {self.number} {reply!r}")
        self._history.answer(self.number, reply, sim.loop.now)

    def fail(self, error: Exception) -> None:
        """Take note that an attempt has failed."""
        self.is_doubtful |= isinstance(error, ProcessDiedError) or getattr(error, "may_still_happen", False)

    def end(self) -> None:
        """Try no more."""
        if self.is_answered:
            return
        if self.is_doubtful:
            self._sim.count("requests of which nobody knows")
        else:
            self._history.refuse(self.number)
            self._sim.count("requests refused for good")


class _Session:
    """A client that registers, and asks again wherever somebody answers."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._sim = cluster.sim
        self._number = 0
        self._next = 0

    async def propose(self) -> None:
        """Have one request applied, once, however often it takes."""
        request = _Request(self._cluster)
        self._next += 1
        for attempt in range(_ATTEMPTS):
            if attempt:
                await asyncio.sleep(self._sim.soon(0.1))
            serving = self._cluster.serving()
            if not serving:
                continue
            nodes = self._sim.random.sample(serving, 1 + (len(serving) > 1 and self._sim.random.random() < 0.2))
            if not self._number and not await self._register(nodes[0]):
                continue
            client = ClientNumber(self._number, self._next, self._next)
            outcomes = await asyncio.gather(*(self._try(node, request, client) for node in nodes))
            replies = {outcome for outcome in outcomes if outcome is not None}
            if len(replies) > 1:
                self._sim.report("H4", f"copies of request {request.number} are answered by {replies}")
            if replies:
                request.take(replies.pop())
                self._sim.count("requests answered at another attempt", int(attempt > 0))
                break
            if not self._number:
                break
        request.end()

    async def _register(self, node: Node) -> bool:
        try:
            self._number = await node.ask(lambda host: host.groups[GROUP].register_client())
        except (HostError, NotUpError, ProcessDiedError, KeyError):
            return False
        self._next = 1
        return True

    async def _try(self, node: Node, request: _Request, client: ClientNumber) -> bytes | None:
        try:
            return await node.ask(lambda host: host.groups[GROUP].propose(request.data, client=client))
        except SessionExpiredError:
            self._sim.count("sessions that were forgotten")
            self._number = 0
        except (HostError, NotUpError, ProcessDiedError, KeyError) as error:
            request.fail(error)
        return None
