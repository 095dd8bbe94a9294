"""Laws: the invariants of replicas with one template, and the exemptions from them."""

from __future__ import annotations

from enum import Enum
from typing import Final

LAWS: Final = {
    "T1": "no second cluster is bootstrapped while a listed volume has data, or while the operator follows the manual",
    "T2": "no answer lacks a write that was acknowledged before; a restored cluster has those from before its backup",
    "T3": "a new cluster serves nothing before a majority of a list that it has run with votes",
    "T4": "a listed replica is ready only once it votes and its own change has ended, so taking away a volume while "
    "all other replicas are ready never loses the quorum",
    "T5": "each procedure of the manual ends, and the service returns: all replicas are ready in their roles, and the "
    "check is green, 15 s after the operator's last step (50 s if a replaced volume is mounted)",
    "T6": "no node fails, and all have the same state",
    "T7": "two clusters never both pass the check while the list of one names a replica of the other",
    "T8": "no fencing token is given twice",
    "T9": "while the check is green, every member runs and is ready, the listed replicas that run are voters, and "
    "every voter is listed",
    "T10": "while the check is green, any learner, or any one of three or more voters, may be stopped",
    "T11": "while the operator follows the manual, no replica is replaced that has the newest volume at its address",
}


class Exemption(Enum):
    """What no running replica can tell. The values are the items of "What cannot be known" in docs/deploying.md."""

    ALL_VOLUMES_LOST = "Whether all volumes were lost, or this is the first start."
    """From T1: a careless operator has left every listed replica empty."""
    LONE_SURVIVOR = "Whether a lone survivor has every acknowledged write."
    """From T2: a recovered cluster may lack the writes that come after the survivor's log."""
    ABSENT_REPLICA = "Whether an absent replica will return."
    """From T5: the check may fail until the operator removes a member that has no replica."""
    OLD_COPY = "Whether a volume is an old copy of a present member's."
    """From T2, T5 and T6, in that cluster: the copy runs, and not all other volumes know of a later start."""

    @property
    def point(self) -> str:
        """The coverage point that counts its uses."""
        return f"exempted: {self.name.lower().replace('_', ' ')}"


SHOWN: Final = ("crashes", "volumes emptied", "volumes returned", "writes acknowledged")
"""The counts that a campaign shows while it runs."""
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
    "restores": "a new cluster began with a backup",
    "tokens given": "a caller held the lock",
    "checks red after mistakes": "the check failed on what a careless operator had left",
    "replicas stopped as the check passed": "and the others served",
    **{one.point: one.value for one in Exemption},
}
