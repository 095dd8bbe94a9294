"""Operator mistakes: actions that contradict the manual, taken at any time and without checking the cluster."""

from __future__ import annotations

from dataclasses import replace

from rafttest.virtual.disk import VirtualDisk
from tests.simulators.deployment.operator import Site
from tests.simulators.deployment.options import MAX_REPLICAS


class Mistakes:
    """Registers each kind of operator mistake as a fault of the site."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._cluster = site.cluster
        self._random = site.random
        self._copies: dict[int, VirtualDisk] = {}
        """Volume snapshots that have not been mounted yet, by replica number."""
        site.add("lose", self._lose, 1.2)
        site.add("swap", self._swap, 3.0)
        site.add("copy", self._copy, 1.5)
        site.add("other-list", self._give_other_list, 2.5)
        site.add("shrink", self._shrink, 2.5)
        site.add("remove", self._remove, 3.0)
        site.add("fork", self._fork, 5.0)

    async def _lose(self) -> None:
        """Give a random replica an empty volume, or a volume that any replica used earlier."""
        site, replica = self._site, self._random.choice(self._cluster.all)
        shelved = [volume for volumes in site.shelf.values() for volume in volumes]
        async with site.stopped([replica]):
            site.exchange(replica, self._random.choice(shelved) if shelved and self._random.random() < 0.4 else None)

    async def _swap(self) -> None:
        if len(self._cluster) > 1:
            one, other = self._random.sample(self._cluster.all, 2)
            async with self._site.stopped([one, other]):
                volume = self._site.mount(one, None)
                self._site.mount(one, self._site.mount(other, volume), "volumes swapped")

    async def _copy(self) -> None:
        """Snapshot all members' volumes. On the next call, restore some or all, or mount one on another replica."""
        site, random = self._site, self._random
        replicas = [one for one in self._cluster.all if one.number in self._copies]
        if not replicas:
            members = [one for one in self._cluster.all if one.is_up and one.id in one.node.group.members.ids]
            self._copies = {one.number: site.nemesis.copies.take(one) for one in members}
            return
        chosen = random.sample(replicas, random.choice((1, 1, len(replicas))))
        volumes = [self._copies.pop(one.number) for one in chosen]
        if len(chosen) == 1 and random.random() < 0.4:
            chosen = [random.choice(self._cluster.all)]
        async with site.stopped(chosen):
            for replica, volume in zip(chosen, volumes, strict=True):
                before = site.mount(replica, volume, "copies mounted")
                site.shelf.setdefault(replica.number, []).append(before)

    async def _give_other_list(self) -> None:
        """Restart some replicas with a different list of initial members, as in a stalled rollout."""
        cluster, random = self._cluster, self._random
        numbers = range(1, min(MAX_REPLICAS, len(cluster) + 1) + 1)
        listed = sorted(random.sample(numbers, random.randint(1, len(numbers))))
        replicas = random.sample(cluster.all, random.randint(1, len(cluster)))
        async with self._site.stopped(replicas):
            for replica in replicas:
                self._site.checker.note(f"{replica} lists {listed}", "lists that differ")
                replica.settings = replace(replica.settings, founders=[*map(cluster.address_of, listed)])

    async def _shrink(self) -> None:
        """Scale down without `remove`, perhaps with a shorter list. Or scale up again, with the retained volume."""
        site, cluster = self._site, self._cluster
        retained = site.shelf.get(len(cluster) + 1)
        if retained and self._random.random() < 0.5:
            await site.scale_up(retained.pop())
        elif len(cluster) > 1:
            last = await site.scale_down()
            site.shelf.setdefault(last.number, []).append(last.volume)
            if len(cluster) < cluster.listed and self._random.random() < 0.5:
                cluster.set_list(len(cluster))
                await site.roll_out(cluster.all)

    async def _remove(self) -> None:
        """Remove a member from the cluster while its replica keeps running."""
        removed, asked = self._random.choices(self._cluster.all, k=2)
        await self._site.remove(removed.id, asked)

    async def _fork(self) -> None:
        """Run `recover` on one replica while the others keep running."""
        replica = self._random.choice(self._cluster.all)
        async with self._site.stopped([replica]):
            self._site.recover([replica])
