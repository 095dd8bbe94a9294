"""The invariants of identically configured replicas, and the exemptions from them."""

from __future__ import annotations

from enum import Enum
from typing import Final

from rafttest.host_sim.checker.reloads import reload_points

INVARIANTS: Final = {
    "T1": "A second cluster is never bootstrapped while a listed replica has data, or while the operator follows the "
    "manual.",
    "T2": "Every answer reflects all writes that were acknowledged earlier. A restored cluster has all writes that "
    "were acknowledged before the backup.",
    "T3": "A new cluster serves no requests until a majority of the listed replicas are voters. If the list has "
    "changed, its shortest version counts.",
    "T4": "A listed replica becomes ready only after the membership change that makes it a voter has finished. "
    "Removing one volume while all other replicas are ready therefore never loses the quorum.",
    "T5": "Every procedure in the manual completes. Within 15 s of the operator's last step, all replicas are ready "
    "in their roles and `status --check` passes. The limit is 50 s if a volume that had been replaced is mounted "
    "again.",
    "T6": "No node fails, and all have the same state.",
    "T7": "Two clusters never both pass `status --check` while one of them lists a replica of the other.",
    "T8": "No fencing token is issued twice.",
    "T9": "While `status --check` passes, every member is running and ready, every listed replica that is running is "
    "a voter, and every voter is listed.",
    "T10": "If `status --check` passes without its probe while there are no faults, the other members keep serving "
    "when a learner is killed, or one of three or more voters.",
    "T11": "While the operator follows the manual, the member with the newest volume at an address is never replaced.",
    "T12": "While a quorum of replicas with the right state is running, at least one of them is ready. They have 15 s "
    "after the last fault or restart. This holds during a deploy, and beside a replica whose state is wrong.",
    "T13": "A replica with the right state is never taken out of service for its state, whichever compatible versions "
    "of the application the replicas run or have run.",
    "T14": "Low disk space fails `status --check` within 15 s. All replicas of a healthy cluster are still ready, and "
    "serve writes.",
    "T15": "A replica that a recovered member has refused serves no call that begins later, even after a restart, "
    "until it is readmitted or recovered. Without faults, it says so within 15 s.",
}


class Exemption(Enum):
    """Situations that replicas cannot detect."""

    ALL_VOLUMES_LOST = "Whether all volumes were lost, or this is the first start."
    """Exempts from T1: an operator's mistakes have left every listed replica empty."""
    LONE_SURVIVOR = "Whether a lone survivor has every acknowledged write."
    """Exempts from T2: a recovered cluster may lack the writes beyond the survivor's commit index."""
    ABSENT_REPLICA = "Whether an absent replica will return."
    """Exempts from T5: `status --check` may fail until the operator removes a member that has no replica."""
    OLD_COPY = "Whether a volume is an old copy of a present member's."
    """Exempts a cluster from T2, T3, T5, T6 and T13: an old copy runs, and not all other volumes know of a later
    start.
    """

    @property
    def point(self) -> str:
        """The name of the coverage point that counts uses of this exemption."""
        return f"exempted: {self.name.lower().replace('_', ' ')}"


SHOWN: Final = ("crashes", "volumes emptied", "volumes returned", "writes acknowledged")
"""The names of the counters in a campaign's summary line."""
COVERAGE_POINTS: Final = {
    "names missing": "some names had no record",
    "names wrong": "a name led to another replica",
    "volumes emptied": "a replica began again with an empty volume",
    "requests overtaken": "a request to join waited at one member while the next volume joined",
    "volumes returned": "an earlier volume was mounted again",
    "volumes swapped": "two replicas got each other's volumes",
    "copies mounted": "a copy of a volume was put back, or given to another replica",
    "volumes refused": "a replica asked for another volume, and got an empty one",
    "quorums lost": "the cluster waited until the operator brought volumes back, or recovered one",
    "replicas added": "a replica beyond the list was started",
    "replicas removed": "one was switched off for good",
    "members removed": "`remove` has taken a member out",
    "lists lengthened": "more replicas became voters",
    "lists shortened": "a voter was removed",
    "lists below three": "one or two voters were left",
    "lists that differ": "a replica started with a list of its own",
    "recoveries": "`recover` has made one survivor the only member",
    "lost replicas stopped": "replicas of the old cluster ran beside it, and did not serve",
    "readmissions": "`readmit` has let such a replica serve again",
    "restores": "a new cluster began with a backup",
    "tokens given": "a caller held the lock",
    "checks red after mistakes": "the check failed on what a careless operator had left",
    "replicas stopped as the check passed": "and the others served",
    "versions rolled out": "a deploy of a newer, compatible version began",
    "versions rolled back": "a deploy of an older one began",
    "snapshots during deploys": "a replica made a snapshot just before it got another version",
    "calls among mixed versions": "a command was served while the replicas ran different versions",
    "wrong states noticed": "all others saw that the state of one replica was damaged",
    "volumes filled": "a volume had little or no space left",
    "checks red for low space": "and all replicas were ready, and served",
    **reload_points("files"),
    **{one.point: one.value for one in Exemption},
}
