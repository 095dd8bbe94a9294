"""The test's model of one application process."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Any, Final, NoReturn, TypeVar

from pyraft.host import (
    ClientServer,
    Group,
    GroupBusyError,
    GroupDestroyedError,
    GroupError,
    Host,
    Listener,
    Members,
    serve_clients,
)
from rafttest.host_sim.calls.settings import Settings
from rafttest.host_sim.calls.world import World

T = TypeVar("T")

PLACE_BYTES: Final = 8
"""Length of the prefix of each read response, which encodes how many requests the state machine has applied."""


class SiteEndedError(Exception):
    """The process ended before it answered. The call may have taken effect or not."""


class Site(ABC):
    """One application process: a host, its client port, and a state machine per open group.

    It uses the host only as the manual prescribes.
    """

    def __init__(self, world: World, host: Host, settings: Settings, client_address: str) -> None:
        self.world = world
        self.host = host
        self.id = host.node
        self.settings = settings
        self.client_address = client_address
        self.server = ClientServer(settings.clients, host.system)
        self.port_lock = asyncio.Lock()
        """Held while the client port is being opened or closed."""
        self.is_listening = False
        self.is_closing = False
        self.refuses_requests = False
        """While True, the client port's `check` callback refuses every request."""
        self.handles: dict[str, Group] = {}
        """The most recent `Group` object for each group name, even if it has since been closed."""
        self.kept_closed: set[str] = set()
        """Names of the groups that `reopen` must not open."""
        self._machines: dict[str, Any] = {}
        """The state machines that the host may still be using, by group name."""
        self._events: dict[str, _Events] = {}
        self._has_ended = False

    # -- hooks for subclasses

    @abstractmethod
    def make_machine(self, name: str) -> Any:
        """Create a state machine for the group `name`. The group's previous one has already been released."""

    @abstractmethod
    def look(self, machine: Any, query: bytes) -> tuple[int, bytes]:
        """Return how many requests `machine` has applied, and its answer to `query`."""

    @abstractmethod
    def release(self, machine: Any) -> None:
        """Dispose of a state machine that the host has promised not to use any more."""

    @abstractmethod
    def ended(self) -> None:
        """Handle the end of the process. The closed host must have left nothing behind, and the node should restart."""

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work` in this process. Raises SiteEndedError."""
        return await work()

    def is_disk_failure(self, error: BaseException) -> bool:
        """Return True if a fault of this process's disk explains `error`."""
        return False

    def is_expected(self, error: BaseException) -> bool:
        """Return True if a fault of this process explains `error`."""
        return self.is_disk_failure(error)

    def heard(self, name: str, event: str, *arguments: Any) -> None:
        """Handle a listener event of the group `name`."""
        if event == "members_changed" and arguments[0].version > self.world.groups[name].members.version:
            self.world.groups[name].members = arguments[0]

    def founders_of(self, name: str) -> Collection[int] | None:
        """Return a group's initial members, or None if they equal the host's `founders`."""
        founders = self.world.groups[name].founders
        return None if {*founders} == self.host.options.founders.keys() else founders

    # -- groups

    async def start(self) -> None:
        """Open the groups and the port for clients."""
        await self.reopen()

    async def reopen(self) -> None:
        """Reopen, where possible, the groups and the client port that test actions or failures have closed."""
        for name in [name for name in self.world.groups if name not in self.kept_closed]:
            try:
                if name in self.host.groups and self.host.groups[name].closed:
                    await self.close_group(name, self.host.close_group)
                if name not in self.host.groups and not self.is_closing:
                    await self.open_group(name)
            except (GroupError, TimeoutError) as error:
                if isinstance(error, GroupDestroyedError):
                    self.kept_closed.add(name)
            except Exception as error:
                if not self.is_expected(error):
                    raise
        if not self.is_listening:
            await self.listen()

    async def open_group(self, name: str) -> Group:
        """Open a group with a new state machine, and serve it to clients. Raises as `Host.open_group`."""
        # A state machine created after the site has ended would never be released.
        if await self._is_taken(name) or self._has_ended:
            await self.host.open_group(name, _Unused(self.world))
            self.world.report("H17", f"node {self.id} has opened group {name} beside its last state machine")
        machine = self._machines[name] = self.make_machine(name)
        events = self._events[name] = _Events(self, name, partial(self._release, name, machine))
        founders = self.founders_of(name)
        try:
            group = await self.host.open_group(
                name, machine, founders=founders, options=self.settings.group, listener=events
            )
        except GroupError:
            for site in self.world.sites():  # The host may not know the other initial members' addresses.
                if site.id in (founders or ()) and not self.host.addresses_of(site.id).address:
                    self.host.add_node(site.id, site.host.address)
            raise
        self.handles[name] = group
        events.machine = machine
        self.serve(name)
        return group

    async def _is_taken(self, name: str) -> bool:
        """Return True if the host may still use a state machine of this group. Never waits."""
        if name in self.host.groups:
            return True
        if name in self._machines:  # An earlier open failed or was cancelled.
            try:
                await self.host.close_group(name)
            except GroupBusyError:
                return True
            except GroupError:
                self._release(name, self._machines[name])
        return False

    async def close_group(self, name: str, close: Callable[[str], Awaitable[None]]) -> None:
        """Close a group with `close`, which must wait until it has stopped, and then release its state machine."""
        machine = self._machines.get(name)
        await close(name)
        self._release(name, machine)

    def _release(self, name: str, machine: Any) -> None:
        if machine is not None and self._machines.get(name) is machine:
            self._events.pop(name).check_stopped()
            self.release(self._machines.pop(name))

    def machine(self, name: str) -> Any:
        """Return the state machine of an open group; None if it is not open."""
        events = self._events.get(name)
        return events.machine if events is not None and name in self.host.groups else None

    def look_at(self, group: Group, query: bytes) -> tuple[int, bytes] | None:
        """Call `look` on the state machine of `group`. Return None if the group has been closed."""
        return None if group.closed else self.look(self._machines[group.name], query)

    # -- the client port

    def serve(self, name: str) -> None:
        """Serve the group `name` on the client port, if the group is open."""
        if self.machine(name) is not None:
            self.server.add(self.handles[name], self._query_of(name), self._check, forward=self.world.has_forwarding)

    def _query_of(self, name: str) -> Callable[[bytes], bytes]:
        machine = self._machines[name]

        def answer(query: bytes) -> bytes:
            if self._machines.get(name) is not machine:
                self.world.report("H17", f"node {self.id} answers a client from the closed group {name}")
                return b""
            place, found = self.look(machine, query)
            return place.to_bytes(PLACE_BYTES) + found

        return answer

    def _check(self, _: bytes) -> None:
        if self.refuses_requests:
            raise ValueError("this node takes no requests now")

    async def listen(self, first: str = "") -> None:
        """Open the client port unless it is open. If `first` names an open group, start a new server with that
        group.
        """
        async with self.port_lock:
            if self.is_listening or self.is_closing:
                return
            await self.server.close()  # A cancelled call may have left the server in any state.
            tls = self.host.options.tls
            if self.machine(first) is None:
                await self.server.start(self.client_address, tls)
            else:
                self.server = await serve_clients(
                    self.handles[first],
                    self.client_address,
                    query=self._query_of(first),
                    check=self._check,
                    tls=tls,
                    limits=self.settings.clients,
                    system=self.host.system,
                    forward=self.world.has_forwarding,
                )
            self.is_listening = True
            for name in self.handles:
                self.serve(name)

    async def stop_listening(self) -> None:
        async with self.port_lock:
            self.is_listening = False
            await self.server.close()

    # -- shutdown

    async def close(self) -> None:
        """Close the port and the host, however long that takes, and call `ended` once."""
        self.is_closing = True
        await self.stop_listening()
        while not await self._close_host():
            await asyncio.sleep(0.05)
        for name, machine in list(self._machines.items()):
            self._release(name, machine)
        if not self._has_ended:
            self._has_ended = True
            self.ended()

    async def _close_host(self) -> bool:
        try:
            await self.host.close()
        except TimeoutError:
            return False
        except Exception as error:
            if not self.is_expected(error):
                raise
        return True


class _Events(Listener):
    """The listener for one opening of a group. It checks the order of the events and forwards them to the site."""

    def __init__(self, site: Site, name: str, release: Callable[[], None]) -> None:
        self.machine: Any = None
        """The state machine, once the group is open."""
        self._site = site
        self._name = name
        self._release = release
        self._leading = 0
        self._last_term = 0

    def _tell(self, event: str, *arguments: object) -> None:
        try:
            self._site.heard(self._name, event, *arguments)
        except Exception as error:  # Report the error here, because the host would only log it.
            self._site.world.report("H8", f"the test has failed at {event}: {error!r}")

    def _report(self, what: str) -> None:
        self._site.world.report("H19", f"group {self._name} on node {self._site.id}: {what}")

    def check_stopped(self) -> None:
        """Report a violation if `leader_started` was called without a matching `leader_stopped`."""
        if self._leading:
            self._report(f"it has stopped, and leader_stopped({self._leading}) was not called")

    def leader_started(self, term: int) -> None:
        if self._leading or term <= self._last_term:
            self._report(f"leader_started({term}) follows leader_started({self._last_term})")
        self._leading = self._last_term = term
        self._tell("leader_started", term)

    def leader_stopped(self, term: int) -> None:
        if term != self._leading:
            self._report(f"leader_stopped({term}) without leader_started({term})")
        self._leading = 0
        self._tell("leader_stopped", term)

    def following_started(self, leader: int, term: int) -> None:
        if self._leading:
            self._report(f"it follows node {leader}, and leader_stopped({self._leading}) was not called")
        self._tell("following_started", leader, term)

    def members_changed(self, members: Members) -> None:
        self._tell("members_changed", members)

    def snapshot_made(self, index: int) -> None:
        self._tell("snapshot_made", index)

    def snapshot_installed(self, index: int) -> None:
        self._tell("snapshot_installed", index)

    def failed(self, error: BaseException) -> None:
        asyncio.get_running_loop().call_soon(self.check_stopped)
        self._tell("failed", error)

    def closed(self) -> None:
        self._release()
        self._tell("closed")


class _Unused:
    """A placeholder state machine for an `open_group` call that must be refused. Any use of it is a violation."""

    def __init__(self, world: World) -> None:
        self._world = world

    def _refuse(self, *_: object) -> NoReturn:
        self._world.report("H17", "a group was opened beside its last state machine")
        raise ValueError("this state machine is not to be used")

    apply = capture = install = _refuse
