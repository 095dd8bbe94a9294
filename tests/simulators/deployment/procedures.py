"""The procedures of an operator who follows docs/deploying.md, including every wait that the manual prescribes."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import partial
from typing import Final

from pyraft.service import HostError
from tests.simulators.deployment import admin
from tests.simulators.deployment import recovery as directories
from tests.simulators.deployment.checker import has_quorum
from tests.simulators.deployment.cluster import Replica
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.options import MAX_REPLICAS, TICK_SECONDS

_TRIES: Final = 20


class Procedures:
    """Registers the manual's procedures as faults. With `is_careless`, mistakes may keep one from finishing."""

    def __init__(self, site: Site, is_careless: bool) -> None:
        self._site = site
        self._cluster = site.cluster
        self._checker = site.checker
        self._random = site.random
        self._is_careless = is_careless
        self._backup: tuple[bytes, dict[int, int]] | None = None
        """The last backup archive, and the writes that were acknowledged before it was taken."""
        site.add("empty", self._empty, 0.7)
        site.add("return", partial(self._change_volume, returns=True), 2.5)
        site.add("late-request", self._overtake_request, 1.2)
        site.add("scale", self._scale, 2.5)
        site.add("list", self._change_list, 1.5)
        site.add("recover", self._recover, 3.0)
        site.add("restore", self._restore, 2.0)

    async def _is_healthy(self) -> bool:
        """Return True if the cluster has served a call, and all replicas become ready within a few probes."""
        for _ in range(_TRIES // 4):
            if self._checker.serving and await admin.are_ready(self._cluster.all):
                return True
            await asyncio.sleep(2 * TICK_SECONDS)
        return False

    async def _wait(self, step: Awaitable[None]) -> None:
        """Wait for `step` to finish. If the operator makes mistakes it may never finish, so give up after a timeout."""
        with suppress(TimeoutError):
            await asyncio.wait_for(step, 3.0 if self._is_careless else None)

    # -- volumes

    async def _empty(self) -> None:
        """Empty a replica's volume. Sometimes empty it again while the first empty volume's join request is in
        flight.
        """
        first = self._cluster.all[0] if self._random.random() < 0.3 else None  # Only this replica can bootstrap.
        replica = await self._change_volume(returns=False, only=first)
        while replica is not None and self._random.random() < 0.4:
            replica = await self._change_volume(returns=False, only=replica)

    async def _change_volume(self, returns: bool, only: Replica | None = None) -> Replica | None:
        """Swap a replica's volume for an empty or (with `returns`) an earlier one, once all other replicas are ready.

        The replica itself need not be ready, but at least two of the others must be listed. Return the replica, or None
        if all attempts found these conditions unmet.
        """
        site = self._site
        for _ in range(_TRIES):
            await asyncio.sleep(self._random.random() * TICK_SECONDS / 2)
            async with site.nemesis.take(only) as replica:
                shelf = site.shelf.get(replica.number, [])
                others = site.others(replica)
                if (returns and not shelf) or sum(one.is_listed for one in others) < 2:
                    continue
                if not await admin.are_ready(others):
                    continue
                site.exchange(replica, shelf[self._random.choice((-1, -1, 0))] if returns else None)
                cluster_id = others[0].cluster_id
                if not self._is_careless and not has_quorum(self._cluster, cluster_id):
                    members = self._cluster.members(cluster_id)
                    self._checker.report("T4", f"without the volume of {replica} there is no quorum of {members}")
                await site.nemesis.restart(replica)
                return replica
        return None

    async def _overtake_request(self) -> None:
        """Delay an empty volume's join request at a disconnected member until the replica's next volume has joined.

        The others need a quorum without that member and the last replica, so a small cluster gets a learner first.
        """
        site, cluster = self._site, self._cluster
        if cluster.listed < 3:
            return
        if len(cluster) == cluster.listed < 5:
            await site.scale_up()
        async with AsyncExitStack() as reserved:
            for replica in cluster.all:  # A crash would end the request.
                await reserved.enter_async_context(site.nemesis.take(replica))
            if await self._is_healthy() and len(cluster) > 1:  # a careless `shrink` can leave fewer than are listed
                last = cluster.all[-1]
                await self._empty_twice(last, self._random.choice(site.others(last)[: cluster.listed]))

    async def _empty_twice(self, replica: Replica, member: Replica) -> None:
        """Empty `replica` twice: the first volume reaches only `member`, and the second reaches all the others.

        A join request waits for at most 2 s.
        """
        site, nemesis = self._site, self._site.nemesis
        rest = [one for one in site.others(replica) if one is not member]
        with ExitStack() as later:
            site.exchange(replica, None)
            with nemesis.separate(member, rest):
                with nemesis.separate(replica, rest):
                    await nemesis.restart(replica)
                    await asyncio.sleep(self._random.uniform(0.2, 0.6))
                if replica.cluster_id:  # It was admitted after all, so the manual requires checking the others again.
                    return
                self._checker.note(f"{replica} has asked only {member}", "requests overtaken")
                site.exchange(replica, None)
                later.enter_context(nemesis.separate(member, [replica]))
                await nemesis.restart(replica)
                await asyncio.sleep(self._random.uniform(0.3, 0.9))
            await asyncio.sleep(self._random.uniform(0.7, 1.5))

    # -- scaling

    async def _scale(self) -> None:
        """Add a learner, or shut one down and remove it."""
        if len(self._cluster) > self._cluster.listed and self._random.random() < 0.5:
            await self._drop_learner()
        elif len(self._cluster) < MAX_REPLICAS:
            await self._site.scale_up()

    async def _drop_learner(self) -> None:
        last = await self._site.scale_down()
        self._site.shelf.pop(last.number, None)
        await self._wait(self._remove(last))

    async def _remove(self, replica: Replica) -> None:
        """Retry the removal until it succeeds. It waits for any pending replacement, which a refused volume blocks."""
        site = self._site
        while not await site.remove(replica.id, self._random.choice(site.others(replica))):
            await site.nemesis.wait(0.3)
            if site.nemesis.is_over() and not self._is_careless:
                await site.empty(await site.find_refused(site.others(replica)))

    async def _change_list(self) -> None:
        """Lengthen the list of initial members by one or two, or shorten it by one."""
        cluster = self._cluster
        if len(cluster) < cluster.listed or not await self._is_healthy():
            return
        if cluster.listed > 1 and self._random.random() < 0.6:
            await self._shorten_list()
        elif cluster.listed < MAX_REPLICAS:
            self._checker.note("lengthen the list", "lists lengthened")
            await self._roll_out_list(min(MAX_REPLICAS, cluster.listed + self._random.randint(1, 2)))
            while len(cluster) < cluster.listed:
                await self._site.scale_up()
            await self._wait(self._site.until_ready(cluster.all))

    async def _shorten_list(self) -> None:
        site, cluster = self._site, self._cluster
        while len(cluster) > cluster.listed:
            await self._drop_learner()
        last = cluster.all[-1]
        self._checker.note(f"remove {last}", "lists shortened")
        await self._wait(self._remove(last))
        if self._random.random() < 0.5:  # A slow operator leaves the removed replica running.
            await site.nemesis.wait(2.0)
            await self._wait(site.until_ready(site.others(last)))
        await site.scale_down()
        site.shelf.pop(last.number, None)
        if len(cluster) < 3:
            self._checker.note(f"{len(cluster)} voters are left", "lists below three")
        await self._roll_out_list(len(cluster))

    async def _roll_out_list(self, listed: int) -> None:
        self._cluster.set_list(listed)
        await self._site.roll_out(self._cluster.all, waits=not self._is_careless and self._random.random() < 0.5)

    # -- disasters

    async def _recover(self) -> None:
        """Lose the volumes of half of the voters or more, and recover as docs/operating.md says."""
        site, cluster = self._site, self._cluster
        if len(cluster) < max(2, cluster.listed) or not await self._is_healthy():
            return
        cluster_id, voters = cluster.all[0].cluster_id, cluster.all[: cluster.listed]
        lost = self._random.sample(voters, self._random.randint((len(voters) + 1) // 2, len(voters)))
        survivors = [one for one in cluster.all if one not in lost and one.cluster_id == cluster_id]
        if not survivors or len({one.id for one in survivors}) < len(survivors):
            return
        async with site.stopped(self._random.sample(cluster.all, len(cluster))):
            site.recover_cluster(survivors)
        await self._wait(site.until_ready(cluster.all))

    async def _restore(self) -> None:
        """Take a backup, or discard all volumes and restore the last backup, which may have been restored before."""
        site, cluster = self._site, self._cluster
        if self._backup is None or self._random.random() < 0.3:
            await self._take_backup(self._random.choice(cluster.all))
            return
        archive, writes = self._backup
        first = cluster.all[0]
        if first.settings.advertise != first.settings.listed[0]:
            return
        async with site.stopped(cluster.all):
            for replica in cluster.all:
                site.exchange(replica, None)
            volume = directories.restore(cluster._loop, archive, first.settings)
            self._checker.see_successor(volume, writes)
            site.mount(first, volume, "restores")
        await self._wait(site.until_ready(cluster.all))

    async def _take_backup(self, replica: Replica) -> None:
        async def read() -> bytes:
            free_before = replica.volume.files.free_bytes
            try:
                return b"".join([piece async for piece in replica.node.group.backup()])
            except OSError as error:
                if error.errno != errno.ENOSPC or min(free_before, replica.volume.files.free_bytes) > 0:
                    raise
                raise HostError("the volume has no space for the backup's snapshot") from error

        cluster_id = replica.cluster_id
        writes = dict(self._checker.acknowledged[cluster_id])
        with suppress(HostError):
            archive = await replica.run(read())
            self._backup = archive, {} if cluster_id in self._checker.with_old_copy else writes
            self._checker.note(f"backup of {replica}")
