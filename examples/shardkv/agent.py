"""Agent: opens and closes the replicas of this node, as the map says, and changes the members of the groups it leads.

A change of members begins in the map. New nodes open a replica, which waits to join the group. The leader of the group
adds the new members and removes the others (`pyraft.host.Group.change`: new ones are learners first), and then informs
the meta group. Only after that do the removed nodes delete their replicas. Each new leader continues the change, so any
of these nodes may crash.

A node keeps the last map on its disk. After a restart it opens the replicas in it, also while the meta group cannot be
asked: other groups may need them for their quorum.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyraft.host import ClientServer, Group, GroupBusyError, GroupError, GroupOptions, Host, HostError, NotServedError

from .meta import Meta
from .meta.changes import RefusedError
from .meta.cluster_map import ClusterMap, ShardGroup
from .routes import Routes, group_name
from .shard import Shard
from .shard.questions import answer
from .slots import META

logger = logging.getLogger(__name__)

_LOOK_SECONDS: Final = 0.2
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
        file: Path | None = None,
    ) -> None:
        """Follow `meta`, the map on this node, if it is a member of the meta group. Others ask for the map, and keep
        the last one in `file`, if there is a disk.
        """
        self.shards: dict[int, Shard] = {}
        """The state machines of the open groups, by group."""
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
        self._file = file
        self._saved = 0
        """The version of the map in the file."""
        self._load_map()

    @property
    def map(self) -> ClusterMap:
        """The map, as last seen here."""
        return self._routes.map

    async def run(self) -> None:
        """Look at the map again and again."""
        try:
            while True:
                await self._look()
                await asyncio.sleep(_LOOK_SECONDS)
        finally:
            for change in self._changing.values():
                change.cancel()
            await asyncio.gather(*self._changing.values(), return_exceptions=True)
            await self._stop_opening(list(self._opening))

    async def _read_map(self) -> ClusterMap:
        """Return the map, perhaps as it was a little earlier. Raises NotServedError."""
        if self._meta is None:
            await self._routes.refresh()
            found = self.map  # what is followed is on the disk, also if a later one is learned meanwhile
            await self._save_map()
            return found
        self._routes.learn(self._meta.map)
        return self.map

    def _load_map(self) -> None:
        """Begin with the map that this node had when it last stopped."""
        if self._file is not None:
            with suppress(OSError, ValueError):  # it is new here, or was cut short: the meta group has a better one
                self._routes.learn(ClusterMap.decode(self._file.read_bytes()))
                self._saved = self.map.version

    async def _save_map(self) -> None:
        """Keep a new map for the next start. Losing it does no harm."""
        file, found = self._file, self.map
        if file is None or found.version == self._saved:
            return

        def write() -> None:
            part = file.with_suffix(".part")
            part.write_bytes(found.encode())
            part.replace(file)

        try:
            await asyncio.to_thread(write)
            self._saved = found.version
        except OSError as error:
            logger.warning("the map of slots was not saved: %s", error)

    async def _look(self) -> None:
        try:
            found = await self._read_map()
            node, here = self._host.node, (self._server.address, self._host.address)
            if (found.nodes.get(node), found.peers.get(node)) != here:
                await self._routes.change(f"node {node} {' '.join(here)}")
            self._change_members(found)
            await self._follow(found)
            self._problem = ""
        except NotServedError as error:
            logger.info("the meta group does not answer: %s", error)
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
        node = self._host.node
        for number in range(META + 1, found.last_group + 1):
            group = found.groups.get(number)
            has_left = group is not None and node in group.former and node not in group.parting
            if (group is None or has_left) and number not in self._ended:
                await self._destroy(number)
        await self._open_own(found)

    async def _open_own(self, found: ClusterMap) -> None:
        """Open the groups that belong here. Raises as `_follow`."""
        node = self._host.node
        for id, address in found.peers.items():  # a group may begin with nodes that are in no other
            self._host.add_node(id, address)
        own = [number for number, group in found.groups.items() if node in group.members()]
        for number in own:
            if number not in self.shards and number not in self._opening:
                self._opening[number] = asyncio.create_task(self._open(number, found))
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

    async def _open(self, number: int, found: ClusterMap) -> None:
        shard = Shard()
        founders = found.groups[number].founders or found.groups[number].nodes
        group = await self._host.open_group(group_name(number), shard, founders=founders, options=self._options)
        self._server.add(group, lambda question: answer(shard, question))
        self.shards[number] = shard
        logger.info("group %d is open here", number)

    def _change_members(self, found: ClusterMap) -> None:
        """Carry out the changes of members of the groups that this node leads."""
        self._changing = {number: task for number, task in self._changing.items() if not task.done()}
        for number, wanted in found.groups.items():
            group = self._host.groups.get(group_name(number))
            if wanted.change and number not in self._changing and group is not None and group.leader == self._host.node:
                self._changing[number] = asyncio.create_task(self._change(number, wanted, group, found.peers))

    async def _change(self, number: int, wanted: ShardGroup, group: Group, peers: Mapping[int, str]) -> None:
        """Let a group have the members that the map wants. What fails is tried again, by whoever leads then."""
        members, nodes = group.members, {*wanted.nodes}
        coming = members.goal.voters | members.goal.learners if members.goal is not None else frozenset[int]()
        new = {node: peers[node] for node in wanted.nodes if node not in members.voters}
        try:
            # A later change may have ended by now, and its nodes cannot come back once they are removed: so the change
            # has to be the last one after its members were read, and is refused if they have changed since.
            version, gone = members.version, (members.ids | coming) - nodes
            if (await self._routes.refresh()).groups.get(number) != wanted:
                return
            await group.change(add=new, remove=gone, version=version, seconds=_CHANGE_SECONDS)
            # Who is not wanted deletes its replica after the next command. One of them does not know whether the others
            # can elect a leader without them: the next leader sends it.
            if group.is_removed or group.members.ids != nodes:
                return
            await self._routes.change(f"settled {number} {wanted.change}")
            logger.info("group %d has the members %s now", number, ", ".join(map(str, wanted.nodes)))
        except (HostError, RefusedError) as error:
            logger.info("group %d waits for its new members: %s", number, error)

    async def _destroy(self, number: int) -> None:
        """Delete a group, also one that was open when this node last stopped."""
        await self._stop_opening([number])
        self._server.remove(group_name(number))
        self.shards.pop(number, None)
        try:
            await self._host.destroy_group(group_name(number))
            logger.info("group %d is gone from here; its data is deleted", number)
        except GroupBusyError:  # a thread still loads it: the next look will do
            return
        except GroupError:  # this node never had it
            pass
        self._ended.add(number)
