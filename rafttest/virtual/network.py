"""VirtualNetwork: TCP between the machines of a simulation.

Data arrives complete, in order and after a delay. If the connection breaks, data in flight is lost. While one direction
is partitioned (cut), all its traffic is held back: data, connection requests, and the notice that the other end is
closed. A machine without power sends nothing until it runs again.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections import deque
from collections.abc import Callable, Collection
from contextvars import Context, copy_context
from itertools import count
from random import Random
from typing import Any, Final, cast

from rafttest.virtual.connection import OUTSIDE, End, Place, reset_by_peer
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.process import Process, outside

LOOPBACK: Final = "127.0.0.1"
_FIRST_PORT: Final = 40000
_CLIENT_PORTS: Final = range(50000, 65000)
_ACCEPT_AGAIN_SECONDS: Final = 1.0


class VirtualSocket:
    """A simulated socket that listens or is about to connect. An established connection is an `End`."""

    def __init__(self, network: VirtualNetwork) -> None:
        self.process = network.loop.current_process()
        self.place: Place = ("", 0)
        self.is_listening = True
        self.end: End | None = None
        self.waiting: deque[End] = deque()
        """Connections that were not accepted yet."""
        self._network = network
        self._reader: Callable[[], object] | None = None
        self._context: Context = copy_context()

    def setsockopt(self, *_: Any) -> None:
        """Do nothing."""

    def setblocking(self, _: bool) -> None:
        """Do nothing: a virtual socket never blocks."""

    def bind(self, place: Place) -> None:
        """Bind the socket to an address. Raises OSError if the address is in use."""
        self.place = self._network.bind(self, place)

    def listen(self, _: int = 0) -> None:
        """Do nothing: a bound socket already listens."""

    def getsockname(self) -> Place:
        return self.place

    def accept(self) -> tuple[VirtualSocket, Place]:
        """Return the next connection. Raises OSError."""
        if not self.waiting:
            raise BlockingIOError(errno.EAGAIN, "nobody waits")
        if self._network.refuses_descriptors():
            raise OSError(errno.EMFILE, "too many open files")
        accepted = VirtualSocket(self._network)
        accepted.end = self.waiting.popleft()
        self._wake()
        return accepted, ("10.0.0.0", _FIRST_PORT)

    def watch(self, reader: Callable[[], object] | None) -> None:
        """Call `reader` for each pending connection; None stops the calls."""
        self._reader = reader
        self._context = copy_context()
        self._wake()

    def arrive(self, end: End) -> None:
        """Queue an incoming connection until it is accepted."""
        self.waiting.append(end)
        self._wake()

    def _wake(self) -> None:
        if self._reader is not None and self.waiting:
            self._network.loop.call_soon(self._call, context=self._context)

    def _call(self) -> None:
        if self._reader is not None and self.waiting:
            self._reader()

    def close(self) -> None:
        """Release the address, and abort this socket's connections that have no protocol yet."""
        self._reader = None
        self._network.unbind(self)
        for end in [*self.waiting, *([self.end] if self.end is not None else [])]:
            if end.protocol is None:
                end.abort()
        self.waiting.clear()


class VirtualServer:
    """The server object that `VirtualLoop.create_server` returns."""

    def __init__(self, listening: VirtualSocket) -> None:
        self.sockets = (listening,)

    def close(self) -> None:
        self.sockets[0].close()

    async def wait_closed(self) -> None:
        """Return at once."""


class VirtualNetwork:
    """The simulated network. `latency` gives the one-way seconds between two machines, and `note` counts rare
    events.
    """

    def __init__(
        self, loop: VirtualLoop, random: Random, latency: Callable[[int, int], float], note: Callable[[str], None]
    ) -> None:
        self.loop = loop
        self.note = note
        self.cut: set[tuple[int, int]] = set()
        """The partitioned directions, as (from, to) pairs of machine numbers."""
        self.dark: set[int] = set()
        """Machines without power."""
        self.link_seconds: dict[int, float] = {}
        """Extra delay in seconds on each machine's traffic in both directions, by machine number."""
        self.most_unsent = 1 << 20
        self.split = 0.0
        """The fraction of writes that arrive in two pieces."""
        self.bytes_per_second: dict[int, int] = {}
        """The inbound bandwidth of each machine, shared by all senders. Unlimited for machines not listed."""
        self.no_descriptors = 0.0
        """The probability that an `accept` fails for lack of a file descriptor. The connection stays pending."""
        self._random = random
        self._latency = latency
        self._link_free_at: dict[int, float] = {}
        """For each machine, the time at which its inbound link will have carried all queued data."""
        self._listening: dict[Place, VirtualSocket] = {}
        self._ends: list[End] = []
        self._waiting: list[tuple[int, int, Callable[[], None]]] = []
        """Deliveries held back by a partition, as (from, to, callback)."""
        self._outside = outside()
        self._serials = count(1)

    # -- sockets

    def make_socket(self, _: socket.AddressFamily) -> socket.socket:
        """Return a new virtual socket. It supports only the methods that a host uses."""
        return cast(socket.socket, VirtualSocket(self))

    def bind(self, listening: VirtualSocket, place: Place) -> Place:
        """Bind a socket, and return its address. Raises OSError."""
        host, port = place
        while port == 0 or (place[1] == 0 and (host, port) in self._listening):
            port = _FIRST_PORT + len(self._listening) + self._random.randrange(1000)
        holder = self._listening.get((host, port))
        if holder is not None and (holder.process is None or holder.process.is_alive):
            is_other = holder.process is not None and holder.process is not listening.process
            hint = " by another simulated machine, so give each its own port" if is_other else ""
            raise OSError(errno.EADDRINUSE, f"address already in use{hint}")
        self._listening[host, port] = listening
        return host, port

    def unbind(self, listening: VirtualSocket) -> None:
        if self._listening.get(listening.place) is listening:
            del self._listening[listening.place]

    def refuses_descriptors(self) -> bool:
        """Decide at random whether this `accept` fails for lack of a file descriptor."""
        if self.no_descriptors and self._random.random() < self.no_descriptors:
            self.note("connections without a descriptor")
            return True
        return False

    def serve(self, make_protocol: Callable[[], Any], place: Place, **_: Any) -> VirtualServer:
        """Listen at `place`, and create a protocol for each connection."""
        listening = cast(VirtualSocket, self.make_socket(socket.AF_INET))
        listening.bind(place)

        def accept() -> None:
            try:
                accepted, _ = listening.accept()
            except OSError:  # no descriptor is left: asyncio tries again later
                listening.watch(None)
                self.loop.call_later(_ACCEPT_AGAIN_SECONDS, listening.watch, accept)
                return
            self.attach(accepted, make_protocol)

        listening.watch(accept)
        return VirtualServer(listening)

    def attach(
        self, sock: Any, make_protocol: Callable[[], Any], ssl: Any = None, **_: Any
    ) -> tuple[asyncio.Transport, Any]:
        """Attach a new protocol to a connected socket."""
        if ssl is not None:
            raise NotImplementedError("the virtual network has no TLS: leave it out of the options")
        protocol = make_protocol()
        sock.end.attach(protocol)
        return sock.end, protocol

    async def connect(self, sock: VirtualSocket, place: Place) -> None:
        """Connect `sock` to the listener at `place`. Raises OSError."""
        process = self.loop.current_process()
        machine = process.machine if process is not None else OUTSIDE
        listening = self._listening.get(place)
        target = listening.process.machine if listening is not None and listening.process is not None else OUTSIDE
        answer: asyncio.Future[End | None] = self.loop.create_future()

        def arrive_at_listener() -> None:
            there = self._listening.get(place)
            end: End | None = None
            if target in self.dark:
                return
            if there is not None and there.is_listening and (there.process is None or there.process.is_alive):
                serial = next(self._serials)
                own = sock.place if sock.place[1] else (LOOPBACK, _CLIENT_PORTS[serial % len(_CLIENT_PORTS)])
                end, other = End(self, process, own, 2 * serial), End(self, there.process, place, 2 * serial + 1)
                end.other, other.other = other, end
                self._ends += (end, other)
                there.arrive(other)
            self._later(target, machine, lambda: settle(end))

        def settle(end: End | None) -> None:
            if not answer.done():
                answer.set_result(end)
            elif end is not None:
                self.reset(end)  # the connection attempt was cancelled

        self._later(machine, target, arrive_at_listener)
        sock.end = await answer
        if sock.end is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"nobody listens at {place[0]}:{place[1]}")

    def sockets_of(self, process: Process) -> list[str]:
        """Describe the ports and connections that a process has open."""
        ports = [f"port {place[1]}" for place, sock in self._listening.items() if sock.process is process]
        ends = [end for end in self._ends if end.process is process and end.protocol is not None]
        return ports + [f"a connection to machine {end.other.machine}" for end in ends if not end.is_closing()]

    # -- data in flight

    def _later(self, sender: int, to: int, call: Callable[[], None], at: float = 0.0) -> float:
        """Schedule `call` after the network delay from `sender` to `to`, but not before `at`. Return its time."""
        moment = max(at, self.loop.now + self._seconds_between(sender, to))
        self.loop.schedule_at(moment, self._pass, sender, to, call, context=self._outside)
        return moment

    def _seconds_between(self, sender: int, to: int) -> float:
        seconds = self._latency(sender, to)
        if self.link_seconds and sender != to:
            delay = max(self.link_seconds.get(sender, 0.0), self.link_seconds.get(to, 0.0))
            if delay:
                seconds += delay
                self.loop.note_delay(seconds)
        return seconds

    def _pass(self, sender: int, to: int, call: Callable[[], None]) -> None:
        if (sender, to) in self.cut:
            self._waiting.append((sender, to, call))
        else:
            call()

    def carry(self, end: End, data: bytes | None) -> None:
        """Deliver `data` to the other end of the connection, after all earlier writes."""
        if data is not None and len(data) > 1 and self.split and self._random.random() < self.split:
            middle = self._random.randrange(1, len(data))
            self.carry(end, data[:middle])
            data = data[middle:]
        at = end.last_arrival + 1e-9
        if data is not None and (rate := self.bytes_per_second.get(end.other.machine)):
            begin = max(self.loop.now, self._link_free_at.get(end.other.machine, 0.0))
            self._link_free_at[end.other.machine] = begin + len(data) / rate
            at = max(at, begin + len(data) / rate)
        end.last_arrival = self._later(end.machine, end.other.machine, lambda: end.other.arrive(data), at)

    def reset(self, end: End) -> None:
        """Send a connection reset to the other end. It may overtake data in flight."""
        end.is_gone = True
        at = end.last_arrival + 1e-9 if self._random.random() < 0.5 else 0.0
        self._later(end.machine, end.other.machine, lambda: end.other.lose(reset_by_peer()), at)

    # -- faults

    def open(self, directions: set[tuple[int, int]]) -> None:
        """End the partition of these directions, and deliver their held-back traffic in order."""
        self.cut -= directions
        waiting, self._waiting = self._waiting, []
        for sender, to, call in waiting:
            if (sender, to) in directions:
                self.loop.call_soon(call, context=self._outside)
            else:
                self._waiting.append((sender, to, call))

    def heal(self) -> None:
        """End all partitions."""
        self.open(set(self.cut))

    def end_process(self, process: Process, is_dark: bool) -> None:
        """Break the connections of a dead process. With `is_dark` (power failure), its peers get no reset."""
        if is_dark:
            self.dark.add(process.machine)
        for end in self._ends:
            if end.process is process and not end.is_gone:
                if is_dark:
                    end.is_gone = True
                else:
                    self.reset(end)
        for place in [place for place, sock in self._listening.items() if sock.process is process]:
            del self._listening[place]

    def light(self, machine: int) -> None:
        """Restore a machine's power, and reset the connections that its peers still consider open."""
        if machine in self.dark:
            self.dark.discard(machine)
            for end in self._ends:
                if end.machine == machine and end.is_gone and not end.other.is_gone:
                    self.reset(end)
        self._ends = [end for end in self._ends if not (end.is_gone and end.other.is_gone)]

    def break_some(self, share: float) -> int:
        """Break random connections, and return their number."""
        broken = 0
        for end in self._ends:
            if not end.is_gone and not end.other.is_gone and self._random.random() < share:
                broken += 1
                end.lose(reset_by_peer())
                end.other.lose(reset_by_peer())
        return broken

    def silence_some(self, share: float) -> None:
        """Silently drop all traffic on random connections, like a firewall that has forgotten them."""
        for end in self._ends:
            if not end.is_gone and not end.other.is_gone and self._random.random() < share:
                self.note("connections silenced")
                end.is_gone = end.other.is_gone = True


def directions_between(some: Collection[int], others: Collection[int]) -> set[tuple[int, int]]:
    """Return both directions between each of `some` machines and each of the `others` that is not among them."""
    outwards = {(one, other) for one in some for other in others if other not in some}
    return outwards | {(other, one) for one, other in outwards}
