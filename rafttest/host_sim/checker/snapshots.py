"""Checks that every snapshot that a log refers to is intact.

No other invariant would notice a missing snapshot, because the host would simply get another. For coverage, each step
of snapshot handling must be interrupted by a crash in some seed, and `interrupted` identifies the step.
"""

from __future__ import annotations

from pyraft.host import Host, LogStore, SnapshotStore
from pyraft.host.snapshots.store import SnapshotDamagedError
from raftpb import Snapshot


def find_damage(store: LogStore, snapshots: SnapshotStore) -> str:
    """Describe a damaged snapshot that a log refers to, or return "" if all are intact."""
    for number, record in store.groups.items():
        named = Snapshot() if record.is_destroyed else store.load(number).snapshot()
        try:
            if not named.is_empty():
                _read_all(snapshots, number, named)
        except SnapshotDamagedError as error:
            return f"the log of group {record.name} names a snapshot that is not whole: {error}"
    return ""


def interrupted(host: Host) -> list[str]:
    """Return the coverage points that a crash of `host` would reach at this moment."""
    groups = [group.driver.applier.snapshots for group in host.groups.values()]
    saving = [group.driver.applier.owner for group in host.groups.values()]
    moving = [peer.snapshot_is_sent for peer in host.peers().values() if peer.snapshot_bytes]
    reached = {
        "crashes while a snapshot was made": any(one.is_making for one in groups),
        "crashes before a snapshot was named": any(one.is_being_named for one in groups),
        "crashes while a snapshot was sent": True in moving,
        "crashes while a snapshot arrived": False in moving,
        "crashes while a snapshot was installed": any(one.is_installing for one in groups),
        "crashes while a state was saved": any(one.is_saving for one in saving),
    }
    return [name for name, is_reached in reached.items() if is_reached]


def _read_all(snapshots: SnapshotStore, group: int, named: Snapshot) -> None:
    """Read a snapshot to its end. Raises SnapshotDamagedError."""
    with snapshots.open(group, named) as reader:
        for file in reader.manifest.files:
            for _ in reader.blocks(file):
                pass
