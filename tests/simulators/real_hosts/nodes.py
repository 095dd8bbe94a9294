"""One node: its directory, its ports, and the hosts that run on them one after the other."""

import asyncio
import os
import socket
import threading
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

from pyraft.host import BlockingHost, GroupOptions, Host, HostOptions, NotServedError, TcpStreams, run_stream
from pyraft.processes import LOOPBACK, Child
from rafttest.host_sim.calls import Choices, Settings, Site, SiteEndedError, draw_settings
from rafttest.host_sim.calls.lifecycle import DrawnFailureError
from rafttest.host_sim.calls.world import OWN_TASK

from .machines import watched

LOGS = ("sqlite", "segments", "rocksdb")
LOOK_SECONDS = 0.02
_BASE = Settings(group=GroupOptions(snapshot_entries=12, catch_up_entries=3, idle_ticks=5, request_seconds=2.0))


def open_files():
    """Return the names of all that this process has open; nothing where the system does not say."""
    names = set()
    for descriptor in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):
            name = os.readlink(descriptor)
            if not name.startswith("socket:") or _is_tcp(descriptor):
                names.add(name)
    return names


def _is_tcp(descriptor):
    """Event loops have other sockets, for as long as they run."""
    return os.getxattr(descriptor, "system.sockprotoname").startswith(b"TCP")


class Relayed(TcpStreams):
    """Streams of an application's own: it moves the bytes of outgoing connections by `run_stream`."""

    async def connect(self, address, protocol_factory):
        loop, end = asyncio.get_running_loop(), socket.socket()
        end.setblocking(False)
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            await loop.sock_connect(end, (LOOPBACK, int(address.rpartition(":")[2])))
        except BaseException:
            end.close()
            raise

        async def write_eof():
            end.shutdown(socket.SHUT_WR)

        read, write = partial(loop.sock_recv, end, 1 << 16), partial(loop.sock_sendall, end)
        task = loop.create_task(run_stream(protocol_factory(), read, write, write_eof=write_eof), name=OWN_TASK)
        task.add_done_callback(lambda _: end.close())
        await asyncio.sleep(0)  # it has begun


class Node:
    """See the module. While `is_wanted`, `live` starts it again whenever it has ended."""

    def __init__(self, world, id, log):
        self.world, self.id, self.log = world, id, log
        self.directory = world.directory / f"node-{id}"
        self.data = self.directory / "data"
        self.ports = Child()
        self.is_wanted = True
        self.site = self._speed = None
        self._random = Random(world.random.getrandbits(32))
        self.take_ports()

    def take_ports(self):
        self.address, self.client_address = (f"{LOOPBACK}:{self.ports.reserve_port()}" for _ in range(2))

    def state_directory(self, group):
        return self.directory / f"state-{group}"

    def options(self, settings=_BASE):
        world = self.world
        others = [node.address for node in world.nodes.values() if node is not self]
        return HostOptions(
            cluster="drawn",
            node=self.id,
            data_dir=self.data,
            log=self.log,
            founders=world.founders if self.id in world.founders else {},
            join=() if self.id in world.founders else others,
            advertise=self.address,
            client_address=self.client_address,
            tls=world.tls(f"node-{self.id}"),
            tick_seconds=settings.tick_seconds,
            limits=settings.limits,
            close_seconds=settings.close_seconds,
        )

    async def live(self):
        """Run one host after the other, until the node is not wanted."""
        while self.is_wanted:
            settings = draw_settings(Choices.of(self._random), _BASE, must_work=self.world.is_calm)
            self._speed = self.world.speed
            settings = replace(settings, tick_seconds=settings.tick_seconds / self._speed)
            options = self.options(settings)
            streams = Relayed() if options.tls is None and self._random.random() < 0.3 else None
            if self._random.random() < self.world.blocking_share:
                blocking = await asyncio.to_thread(BlockingHost, options, streams=streams)
                try:
                    await self._serve(RealSite(self, blocking.host, settings, blocking))
                finally:
                    await asyncio.to_thread(blocking.close)
            else:
                await self._serve(RealSite(self, await Host.open(options, streams=streams), settings, None))
            self._check_released()

    async def _serve(self, site):
        self.world.note(f"start {self.id} log={self.log} blocking={site.blocking is not None} {site.settings}")
        self.site = site
        opening = asyncio.create_task(site.run(site.keep_open), name=OWN_TASK)
        try:
            while self.is_wanted and not (site.is_closing or site.has_ended.is_set() or opening.done()):
                if self.world.is_calm and not (site.settings.is_workable and self._speed == self.world.speed):
                    break
                await asyncio.sleep(LOOK_SECONDS)
            await site.run(site.close)
            await opening
        finally:
            self.site = None
        self.world.note(f"closed {self.id}")

    def _check_released(self):
        if left := sorted(
            name for name in open_files() if name.startswith(f"{self.directory}/") or name == str(self.directory)
        ):
            self.world.report("H18", f"node {self.id} is closed, and has {left} open")
        for address in (self.address, self.client_address):
            try:
                socket.create_server((LOOPBACK, int(address.rpartition(":")[2]))).close()
            except OSError as error:
                self.world.report("H18", f"node {self.id} is closed, and its port {address} is not free: {error}")


class RealSite(Site):
    """One host, on the test's event loop or in the thread of a `BlockingHost`."""

    def __init__(self, node, host, settings, blocking):
        super().__init__(node.world, host, settings, node.client_address)
        self.node, self.blocking = node, blocking
        self.has_ended = threading.Event()

    async def keep_open(self):
        """Open what is closed, until the end; the host must not fail."""
        asyncio.get_running_loop().set_exception_handler(self.world.take_exception)
        while not self.is_closing:
            await self.reopen()
            for name, group in self.host.groups.items():
                if group.members.version > self.world.groups[name].members.version:  # as it was opened
                    self.heard(name, "members_changed", group.members)
            await asyncio.sleep(2 * LOOK_SECONDS)

    def heard(self, name, event, *arguments):
        self.world.count(event)
        with self.world.lock:
            super().heard(name, event, *arguments)

    def make_machine(self, name):
        return watched(self.world.machine, self.node.state_directory(name), self.world, self.id, name)

    def look(self, machine, query):
        return machine.head()

    def release(self, machine):
        machine.release()

    def ended(self):
        failure = self.host.failure
        if failure.done() and not isinstance(failure.result(), DrawnFailureError):
            self.world.report("H8", f"node {self.id} has failed", failure.result())
        self.has_ended.set()

    async def run(self, work):
        if self.blocking is None or threading.current_thread() is not self.world.thread:
            return await work()

        async def call():
            asyncio.current_task().set_name(OWN_TASK)
            return await work()

        try:
            future = asyncio.wrap_future(self.blocking.call(call()))
        except NotServedError:
            raise SiteEndedError from None
        await asyncio.wait([future])
        if future.cancelled():  # the host's thread has ended
            raise SiteEndedError
        return future.result()
