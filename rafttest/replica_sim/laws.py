"""Laws: what must hold for replicas with one template, and the judge who checks it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from pyraft.host import Members
from pyraft.host.log.interface import Admission, Record, Write
from rafttest.service.judged import Trace
from rafttest.service.replicas import Replica, Replicas

LAWS: Final = {
    "T1": "no second cluster is founded while a listed volume has data",
    "T2": "no answer lacks a write that was acknowledged before",
    "T3": "nothing is served before a majority of the list votes",
    "T4": "taking away a volume only while all other replicas are ready never loses the quorum",
    "T5": "with a quorum of volumes, every replica is ready in its role 15 s after the last fault "
    "(50 s if a replaced volume is mounted)",
    "T6": "no node fails, and all have the same state",
}
SHOWN: Final = ("crashes", "volumes emptied", "volumes returned", "writes acknowledged")
"""The counts that a campaign shows while it runs."""
COVERAGE_POINTS: Final = {
    "volumes emptied": "a replica began again with an empty volume",
    "volumes returned": "an earlier volume was mounted again",
    "volumes refused": "a replica asked for another volume, and got an empty one",
    "quorums lost": "the cluster waited until the operator brought volumes back",
    "replicas added": "a replica beyond the list was started",
    "replicas removed": "one was switched off for good",
    "lists lengthened": "more replicas became voters",
    "lists shortened": "a voter was removed",
}


class Judge(Trace):
    """Hears what the replicas write and answer."""

    def __init__(self) -> None:
        super().__init__()
        self.acknowledged: list[int] = []
        self.with_data: set[int] = set()
        """The ids of the volumes that have entries or a snapshot, and the founder's."""
        self.has_served = False
        self._cluster_id = ""

    def see_write(self, replica: Replica, records: Sequence[Record]) -> None:
        """Check what a replica has written. The operator leaves a listed volume with data, once there is one."""
        for record in records:
            if isinstance(record, Admission):
                self.note(f"{replica} enters cluster {record.cluster_id}")
                if self.with_data and record.cluster_id != self._cluster_id:
                    self.report("T1", f"{replica} is of a second cluster")
                if not self.with_data:
                    self._cluster_id = record.cluster_id
                    self.with_data.add(replica.id)
            elif isinstance(record, Write) and (record.entries or record.snapshot is not None):
                self.with_data.add(replica.id)

    def see_answer(self, replica: Replica, members: Members) -> None:
        """Check the first call that is served. The list changes only later."""
        if not self.has_served and 2 * len(members.voters) <= len(replica.settings.listed):
            self.report("T3", f"{replica} has served a call with the voters {sorted(members.voters)}")
        self.has_served = True

    def see_read(self, replica: Replica, values: Collection[int], known: int) -> None:
        """Check the answer to a query that began when `known` writes were acknowledged."""
        if lost := sorted({*self.acknowledged[:known]}.difference(values)):
            self.report("T2", f"{replica} answers without the acknowledged writes {lost[:5]}")


def has_quorum(cluster: Replicas) -> bool:
    """Return True if the mounted volumes are a quorum of the newest members that a running replica knows."""
    state, mounted = cluster.members().conf_state, {one.id for one in cluster.all}
    halves = [state.voters, state.voters_outgoing or state.voters]
    return all(2 * len(mounted.intersection(half)) > len(half) for half in halves)
