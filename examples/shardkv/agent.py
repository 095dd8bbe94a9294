"""Agent: opens and closes the replicas of this node, as the map says, and changes the members of the groups it leads.

A change of members begins in the map. New nodes open a replica, which waits to join the group. The leader of the group
adds the new members and removes the others (`pyraft.host.Group.change`: new ones are learners first), and then informs
the meta group. Only after that do the removed nodes delete their replicas. Each new leader continues the change, so any
of these nodes may crash.

The members of the meta group change in the same way. A founder opens its replica of it when it starts, and other
nodes when the map says so.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from pyraft.host import (
    ChangeRefusedError,
    CheckByCaller,
    ClientServer,
    Group,
    GroupBusyError,
    GroupDestroyedError,
    GroupError,
    GroupOptions,
    Host,
    HostError,
    Listener,
    NotServedError,
)

from .levels import CHANGES_NODES, LEVEL
from .map_file import MapFile
from .meta import Meta
from .meta.changes import RefusedError
from .meta.cluster_map import ClusterMap, ShardGroup
from .meta.machine import check_command, check_operator_command
from .moves.checks import check_order, refuse_order
from .origin import check_begun
from .routes import META_NAME, Routes, group_name
from .shard.machine import BaseShard
from .shard.questions import answer
from .slots import META
from .states import StateOptions, States

logger = logging.getLogger(__name__)

_LOOK_SECONDS: Final = 0.2
_SILENT: Final = "the meta group does not answer"
_CHANGE_SECONDS: Final = 10.0
"""After so long the map is looked at again: the operator may want other members by then."""


class Agent:
    """Opens and closes groups on `host` and `server`, as the map says."""

    def __init__(
        self,
        host: Host,
        server: ClientServer,
        routes: Routes,
        options: GroupOptions,
        meta: Meta | None = None,
        file: MapFile | None = None,
        states: States | None = None,
        listener: Listener | None = None,
    ) -> None:
        """Follow `meta`, the map on this node, while it is a member of the meta group that has a leader; otherwise ask
        for the map. Keep the last one in `file`, if there is a disk. Without `states` pairs are kept in memory.
        `listener` is that of the meta group.
        """
        self.shards: dict[int, BaseShard] = {}
        """The state machines of the open groups, by group."""
        self.refused_changes: dict[int, str] = {}
        """Why a group that this node leads refuses the members that the map wants, for people; by group."""
        self._waiting: dict[int, str] = {}
        """The reason why a change waits, as it was logged; by group."""
        self._host = host
        self._server = server
        self._routes = routes
        self._options = options
        self._meta = meta
        self._opening: dict[int, asyncio.Task[None]] = {}
        """Groups that are being opened: one whose state is lost here waits for its other members."""
        self._ended: set[int] = set()
        """Groups that are gone from here, and of which nothing is left."""
        self._changing: dict[int, asyncio.Task[None]] = {}
        """Changes of members that this node carries out, by group."""
        self._problem = ""
        """The reason why the map cannot be followed, as it was logged."""
        self._states = states or States(StateOptions())
        self._file = file or MapFile(None)
        self._listener = listener
        self._is_replaced = False
        if file is not None:
            routes.learn(self._file.load())

    @property
    def map(self) -> ClusterMap:
        """The map, as last seen here."""
        return self._routes.map

    async def run(self) -> None:
        """Look at the map again and again."""
        try:
            self._has_map()
            with suppress(GroupError):  # the next map decides what becomes of it
                await self._open_own(self.map)
            while True:
                await self._look()
                await asyncio.sleep(_LOOK_SECONDS)
        finally:
            for change in self._changing.values():
                change.cancel()
            await asyncio.gather(*self._changing.values(), return_exceptions=True)
            await self._stop_opening(list(self._opening))

    def _has_map(self) -> bool:
        """Take the map of the replica here, and serve it if it is a member; return True if it is kept up to date."""
        if self._meta is None:
            return False
        self._routes.learn(self._meta.map)
        group = self._host.groups.get(META_NAME)
        if group is None:
            return False
        is_member = not group.is_removed and (self._host.node in group.members.ids or bool(self._host.options.founders))
        if is_member and META_NAME not in self._server.groups:
            self._serve_meta(group, self._meta)
        elif not is_member and META_NAME in self._server.groups:
            self._server.remove(META_NAME)
        return is_member and group.leader != 0

    def _serve_meta(self, group: Group, meta: Meta) -> None:
        def answer(question: bytes) -> bytes:
            check_begun(self._host, meta.map)
            return meta.answer(question)

        def check(check_words: Callable[[bytes], None], data: bytes) -> None:
            check_words(data)
            if group.leader in (0, self._host.node):  # A follower sends the client to the leader.
                check_begun(self._host, meta.map)

        self._server.add(
            group, answer, CheckByCaller(partial(check, check_command), partial(check, check_operator_command))
        )

    async def _read_map(self) -> ClusterMap:
        """Return the map, perhaps as it was a little earlier. Raises NotServedError."""
        if not self._has_map():
            await self._routes.refresh()
        found = self.map  # what is followed is on the disk, also if a later one is learned meanwhile
        await self._file.save(found)
        return found

    async def _report(self, found: ClusterMap) -> None:
        """Tell the meta group where this node is, unless the map has that. Raises NotServedError, RefusedError."""
        node, here = self._host.node, [self._server.address, self._host.address]
        known = [found.nodes.get(node), found.peers.get(node)]
        if found.level >= CHANGES_NODES:
            here.append(str(LEVEL))
            known.append(str(found.levels.get(node)))
        if node in found.replaced and node not in found.nodes:
            if not self._is_replaced:
                logger.warning("this node was replaced, and only redirects clients; it can be switched off")
            self._is_replaced = True
        elif known != here:
            await self._routes.change(f"node {node} {' '.join(here)}")

    async def _look(self) -> None:
        try:
            found = await self._read_map()
            await self._report(found)
            self._change_members(found)
            await self._follow(found)
            self._problem = ""
        except NotServedError as error:
            if self._problem != _SILENT and self.map.version:  # a new cluster elects its first leader
                self._problem = _SILENT
                logger.info("%s: %s", _SILENT, error)
            with suppress(GroupError):  # the next map decides what becomes of it
                await self._open_own(self.map)
        except (HostError, RefusedError) as error:
            if str(error) != self._problem:
                self._problem = str(error)
                logger.info("the map cannot be followed yet: %s", error)

    async def _follow(self, found: ClusterMap) -> None:
        """Open what is new, and destroy what is gone. Raises GroupError if the others of a group are not known yet, and
        whatever else an opening raised.
        """
        node, groups = self._host.node, found.all_groups()
        for number in range(META, found.last_group + 1):
            is_gone = groups[number].has_left(node) if number in groups else number != META
            if is_gone and number not in self._ended:
                await self._destroy(number)
        await self._open_own(found)

    async def _open_own(self, found: ClusterMap) -> None:
        """Open the groups that belong here. Raises as `_follow`."""
        node = self._host.node
        for id, address in found.peers.items():  # a group may begin with nodes that are in no other
            self._host.add_node(id, address)
        own = [number for number, group in found.all_groups().items() if node in group.members()]
        for number in own:
            is_open = number in self.shards if number != META else META_NAME in self._host.groups
            if not is_open and number not in self._opening:
                work = self._open(number, found) if number != META else self.open_meta()
                self._opening[number] = asyncio.create_task(work)
        if self._opening:  # most are open at once
            await asyncio.wait(self._opening.values(), timeout=_LOOK_SECONDS)
        for number, opening in list(self._opening.items()):
            if opening.done():
                del self._opening[number]
                opening.result()

    async def _stop_opening(self, numbers: list[int]) -> None:
        """Give up opening these groups."""
        openings = [self._opening.pop(number) for number in numbers if number in self._opening]
        for opening in openings:
            opening.cancel()
        await asyncio.gather(*openings, return_exceptions=True)

    async def open_meta(self) -> None:
        """Open the replica of the meta group, unless this node has left that."""
        if self._meta is None:
            return
        with suppress(GroupDestroyedError):
            await self._host.open_group(META_NAME, self._meta, options=self._options, listener=self._listener)
        self._has_map()

    async def _open(self, number: int, found: ClusterMap) -> None:
        shard = await self._states.open(number)
        founders = found.groups[number].founders or found.groups[number].nodes
        group = await self._host.open_group(group_name(number), shard, founders=founders, options=self._options)

        def check(data: bytes) -> None:
            if group.leader == self._host.node:  # other members send the client to the leader, which may have space
                self._states.check(shard, data)
            if group.leader in (0, self._host.node):  # a follower's map may be older than its leader's
                check_order(self._newest_map(), number, data)

        def check_of_others(data: bytes) -> None:
            refuse_order(data)
            check(data)

        self._server.add(group, partial(answer, shard), CheckByCaller(check, check_of_others))
        self.shards[number] = shard
        logger.info("group %d is open here", number)

    def _newest_map(self) -> ClusterMap:
        """Return the map of the replica here if it has changed since the last look."""
        return self._meta.map if self._meta is not None and self._meta.map.version > self.map.version else self.map

    def _change_members(self, found: ClusterMap) -> None:
        """Carry out the changes of members of the groups that this node leads."""
        self._changing = {number: task for number, task in self._changing.items() if not task.done()}
        for number, wanted in found.all_groups().items():
            group = self._host.groups.get(group_name(number))
            if not wanted.change or group is None or group.leader != self._host.node:
                self.refused_changes.pop(number, None)
                self._waiting.pop(number, None)
            elif number not in self._changing:
                self._changing[number] = asyncio.create_task(self._change(number, wanted, group, found.peers))

    async def _change(self, number: int, wanted: ShardGroup, group: Group, peers: Mapping[int, str]) -> None:
        """Let a group have the members that the map wants. What fails is tried again, by whoever leads then."""
        members, nodes = group.members, {*wanted.nodes}
        coming = members.goal.voters | members.goal.learners if members.goal is not None else frozenset[int]()
        # A voter that an unfinished change was to remove has to be asked for again.
        staying = members.voters & members.goal.voters if members.goal is not None else members.voters
        new = {node: "" if node in members.voters else peers[node] for node in wanted.nodes if node not in staying}
        try:
            # A later change may have ended by now, and its nodes cannot come back once they are removed: so the change
            # has to be the last one after its members were read, and is refused if they have changed since.
            version, gone = members.version, (members.ids | coming) - nodes
            if (await self._routes.refresh()).all_groups().get(number) != wanted:
                return
            await group.change(add=new, remove=gone, version=version, seconds=_CHANGE_SECONDS)
            # Who is not wanted deletes its replica after the next command. One of them does not know whether the others
            # can elect a leader without them: the next leader sends it.
            if group.is_removed or group.members.ids != nodes:
                return
            await self._routes.change(f"settled {number} {wanted.change}")
            logger.info("group %s has the members %s now", number or META_NAME, ", ".join(map(str, wanted.nodes)))
        except (HostError, RefusedError) as error:
            text = f"group {number or META_NAME} waits for its new members: {error}"
            self.refused_changes.pop(number, None)
            if isinstance(error, ChangeRefusedError) and nodes & members.removed:  # by `pyraft recover`
                self.refused_changes[number] = f"{text}; give it others with `shardkv ctl members`"
            if self._waiting.get(number) != text:
                self._waiting[number] = text
                logger.info("%s", text)

    async def _destroy(self, number: int) -> None:
        """Delete a group, also one that was open when this node last stopped."""
        await self._stop_opening([number])
        self._server.remove(group_name(number))
        self.shards.pop(number, None)
        try:
            await self._host.destroy_group(group_name(number))
            await self._states.delete(number)
            logger.info("group %s is gone from here; its data is deleted", number or META_NAME)
        except GroupBusyError:  # a thread still loads it: the next look will do
            return
        except GroupError:  # this node never had it
            pass
        self._ended.add(number)
