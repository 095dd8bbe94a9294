"""The deployment checker: observes the replicas' writes and answers, and checks the invariants that always hold."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import cast

from pyraft.admin.problems import Problem
from pyraft.disk.interface import Admission, Record
from pyraft.host import Members
from rafttest.virtual.disk import VirtualDisk
from rafttest.virtual.loop import VirtualLoop
from tests.simulators.deployment.cluster import Replica, Replicas
from tests.simulators.deployment.invariants import Exemption
from tests.simulators.service.checked_run import Trace


class Checker(Trace):
    """Checks what replicas write and answer. Writes are tracked per cluster: `recover` and `restore` start new ones."""

    def __init__(self, is_careless: bool) -> None:
        super().__init__()
        self.acknowledged: defaultdict[str, dict[int, int]] = defaultdict(dict)
        """For each cluster ID, the acknowledged values, each mapped to a log index at or after its entry."""
        self.serving: set[str] = set()
        """The IDs of the clusters that have served a call, or that started from recovered or restored data."""
        self.with_old_copy: set[str] = set()
        """The IDs of the clusters in which an old volume copy may run undetected (`Exemption.OLD_COPY`)."""
        self.may_be_removed: set[int] = set()
        """The nodes that may be removed: their volume was unmounted once, or the operator tried to remove them."""
        self.wrong: set[int] = set()
        """The nodes whose state the simulator has corrupted on purpose. All other nodes have the correct state."""
        self.recovered_from: dict[tuple[str, int], str] = {}
        """By the new cluster ID and the node of each recovery, the ID of the cluster that it has replaced."""
        self._is_careless = is_careless
        self._clusters: set[str] = set()
        self._tokens: set[int] = set()
        self._shortest_list: dict[str, int] = {}
        """For each cluster ID, the length of the shortest list of initial members that any of its replicas has used."""
        self._started_at: dict[str, float] = {}
        self._started_with: dict[str, Sequence[str]] = {}
        """For each address, the list of initial members that its process started with. The template may have
        changed.
        """
        self._empty_until: dict[str, float] = {}
        """For each address, the last time at which its replica's volume belonged to no cluster."""

    def exempt(self, exemption: Exemption, detail: str) -> None:
        """Count the use of an exemption."""
        self.note(f"{exemption.point}: {detail}", exemption.point)

    # -- clusters

    def see_start(self, replica: Replica) -> None:
        self._started_at[replica.settings.advertise] = _now()
        self._started_with[replica.settings.advertise] = replica.settings.listed
        self._see_list(replica.cluster_id, len(replica.settings.listed))

    def _see_list(self, cluster_id: str, length: int) -> None:
        self._shortest_list[cluster_id] = min(length, self._shortest_list.get(cluster_id, length))

    def see_unmount(self, replica: Replica) -> None:
        self.may_be_removed.add(replica.id)
        if not replica.cluster_id:
            self._empty_until[replica.settings.advertise] = _now()

    def see_write(self, cluster: Replicas, replica: Replica, records: Sequence[Record]) -> None:
        """Watch a replica's writes for admissions, and check T1 when one bootstraps a new cluster."""
        for record in records:
            if isinstance(record, Admission):
                self.note(f"{replica} enters cluster {record.cluster_id}")
                self._empty_until[replica.settings.advertise] = _now()
                self._see_list(record.cluster_id, len(self._started_with[replica.settings.advertise]))
                if record.cluster_id not in self._clusters:
                    self._see_bootstrap(cluster, replica)
                    self._clusters.add(record.cluster_id)

    def _see_bootstrap(self, cluster: Replicas, founder: Replica) -> None:
        # The bootstrapping replica may act on stale answers, but none is older than its process.
        since = self._started_at[founder.settings.advertise]
        listed = self._started_with[founder.settings.advertise]
        for one in cluster.all:
            address = one.settings.advertise
            if address in listed and one.cluster_id and self._empty_until.get(address, -1) < since:
                self.report("T1", f"{founder} bootstraps a cluster, and the listed {one} is of another one")
        if self.serving and not self._is_careless:
            self.report("T1", f"{founder} bootstraps a second cluster, though the operator has followed the manual")
        elif self.serving:
            self.exempt(Exemption.ALL_VOLUMES_LOST, f"{founder} bootstraps another cluster")

    def see_recovery(self, before: str, volume: VirtualDisk, last: int) -> None:
        """Record that `volume` was recovered from cluster `before`, with the entries committed up to index `last`."""
        writes = {} if before in self.with_old_copy else self.acknowledged[before]
        kept = {value: index for value, index in writes.items() if index <= last}
        if len(kept) < len(writes):
            self.exempt(Exemption.LONE_SURVIVOR, f"it may lack {len(writes) - len(kept)} writes")
        self.recovered_from[volume.identity.cluster_id, volume.node] = before
        self.see_successor(volume, kept)

    def see_successor(self, volume: VirtualDisk, writes: Mapping[int, int]) -> None:
        """Record that `volume` starts a new cluster that must contain `writes`."""
        cluster_id = volume.identity.cluster_id
        self._clusters.add(cluster_id)
        self.serving.add(cluster_id)
        self.acknowledged[cluster_id].update(writes)

    # -- answers

    def see_answer(self, replica: Replica, cluster_id: str, members: Members) -> None:
        """Check the voters when a cluster serves its first call (T3).

        The cluster may have begun with a shorter list of initial members than it has now, so its shortest list counts.
        """
        is_checked = cluster_id not in self.serving and cluster_id not in self.with_old_copy
        if is_checked and 2 * len(members.voters) <= self._shortest_list[cluster_id]:
            self.report("T3", f"{replica} has served a call with the voters {sorted(members.voters)}")
        self.serving.add(cluster_id)

    def see_served(self, replica: Replica, recoveries: Collection[int]) -> None:
        """Check a served call. Throughout it, the members `recoveries` were refusing `replica` as replaced (T15)."""
        if recoveries:
            self.report("T15", f"{replica} has served a call, though node {min(recoveries)} was recovered without it")

    def see_read(self, replica: Replica, cluster_id: str, values: Collection[int], known: Collection[int]) -> None:
        """Check that a query's `values` include the writes `known` to be acknowledged when it began (T2)."""
        lost = sorted({*known}.difference(values))
        if lost and cluster_id not in self.with_old_copy:
            self.report("T2", f"{replica} answers without the acknowledged writes {lost[:5]}")

    def see_token(self, replica: Replica, token: int) -> None:
        """Check that a granted lock's fencing token has not been issued before (T8)."""
        self.note(f"token {token} on replica {replica.number}", "tokens given")
        if token in self._tokens:
            self.report("T8", f"{replica} gives the token {token} a second time")
        self._tokens.add(token)

    def see_ready(self, replica: Replica) -> None:
        """Check that a listed replica that has become ready has finished becoming a voter (T4)."""
        settings, state = replica.node.settings, replica.node.group.members.conf_state
        if settings.advertise in settings.listed and replica.id not in (state.voters_outgoing or state.voters):
            self.report("T4", f"{replica} is ready before its own change has ended: {state}")

    def see_problems(self, replica: Replica, problems: Sequence[Problem]) -> None:
        """Check that a replica with the correct state is not taken out of service for a state mismatch (T13)."""
        if replica.id not in self.wrong and replica.cluster_id not in self.with_old_copy:
            for problem in problems:
                if problem.bars_serving and problem.code.startswith("differs"):
                    self.report("T13", f"{replica} has the right state, and is not ready: {problem.text}")

    def see_members(self, cluster: Replicas) -> None:
        """Check that no member was removed without cause (T11).

        Skip this if the operator makes mistakes: two replicas may then claim one address, and either may win.
        """
        if not self._is_careless:
            removed = {id for one in cluster.all if one.is_up for id in one.node.group.members.removed}
            for one in cluster.all:
                if one.id in removed and one.id not in self.may_be_removed:
                    self.report("T11", f"{one} was removed, though no volume has followed it")


def has_quorum(cluster: Replicas, cluster_id: str) -> bool:
    """Return True if the mounted volumes form a quorum of the newest membership that a running replica knows."""
    state = cluster.members(cluster_id).conf_state
    mounted = {one.id for one in cluster.all if one.cluster_id == cluster_id}
    halves = [state.voters, state.voters_outgoing or state.voters]
    return all(2 * len(mounted.intersection(half)) > len(half) for half in halves)


def _now() -> float:
    return cast(VirtualLoop, asyncio.get_running_loop()).now
