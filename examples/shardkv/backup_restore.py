"""Restores a backup into the data directory of one initial member of a new store.

Each initial member computes the same map from the file and the member list, and writes a snapshot of the meta group and
of each of its shard groups. In that map no slot is moving and no members are changing. When the node starts, it builds
its states, of any kind, from the snapshots.

All initial members form the meta group. A shard group keeps its number and, if there are enough nodes, its size. A
member stays if the new store has its id, and the other places go to the nodes with the fewest groups.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from hashlib import blake2b
from pathlib import Path
from typing import Final

from pyraft.host import (
    FileStateMachine,
    HostOptions,
    Request,
    SnapshotReader,
    SnapshotWriter,
    StateMachine,
    normalize_address,
)
from pyraft.host.conversion import write_groups

from .backup import OPENED
from .backup_file import Contents, Progress, read_contents
from .levels import LEVEL
from .meta import Meta, balance
from .meta.cluster_map import ClusterMap, ShardGroup
from .routes import META_NAME, group_name
from .shard.slot import SlotStatus
from .shard.snapshot import Head, Pairs, encode_snapshot

_GAP: Final = 10**9
"""Added to the map's version and to each slot's session count. The old store kept counting after the backup, and its
clients may still be running: they must accept the new map and never share a session with a new client. Two restores add
the same gap; `origin` and the session nonces tell them apart.
"""


def restore(
    path: Path, options: HostOptions, servers: Mapping[int, str], *, progress: Progress = lambda *_: None
) -> ClusterMap:
    """Create the data directory of the initial member described by `options`; return the new store's map.

    `servers` holds each initial member's client address. `progress` counts to 100. The whole file is verified before
    anything is written. After an interruption no node starts on the directory; call this again. Raises ArchiveError,
    ValueError, DataDirectoryError, OSError.
    """
    with path.open("rb") as file:
        contents = read_contents(file, lambda done, total: progress(20 * done // total, 100))
        meta = Meta()
        new = meta.map = _new_map(contents.map, options.founders, servers)
        own = [slot for slot, owner in enumerate(new.owners) if options.node in new.groups[owner].nodes]
        written: list[int] = []

        def count(slot: int) -> None:
            written.append(slot)
            progress(20 + 80 * len(written) // len(own), 100)

        groups: dict[str, tuple[StateMachine | FileStateMachine, Collection[int]]] = {META_NAME: (meta, new.peers)}
        for number, group in new.groups.items():
            slots = [slot for slot, owner in enumerate(new.owners) if owner == number]
            groups[group_name(number)] = (_Slots(contents, slots, count), group.nodes)
        write_groups(options, groups, cluster_id=blake2b(contents.digest + new.encode(), digest_size=16).hexdigest())
    return new


def _new_map(old: ClusterMap, founders: Mapping[int, str], servers: Mapping[int, str]) -> ClusterMap:
    """Return `old` with all moves ended, without its leaving groups, and with the others on the initial members."""
    if servers.keys() != founders.keys():
        raise ValueError(f"expected an address for clients for each of the initial members {sorted(founders)}")
    owners, staying = old.homes(), sorted(old.staying())
    for slot, home in balance.assign_homeless_slots(owners, staying).items():
        owners[slot] = home
    for slot, home in balance.rebalance(owners, staying, {}).items() if old.is_balancing else ():
        owners[slot] = home
    load = Counter(node for number in staying for node in old.groups[number].nodes)
    groups = {}
    for number in staying:
        nodes = old.groups[number].nodes
        kept = [node for node in nodes if node in founders]
        others = sorted(founders.keys() - kept, key=lambda node: (load[node], node))[: len(nodes) - len(kept)]
        load.update(others)
        groups[number] = ShardGroup((*kept, *others))
    return ClusterMap(
        version=old.version + _GAP,
        last_group=old.last_group,
        nodes={id: normalize_address(address) for id, address in servers.items()},
        peers={id: normalize_address(address) for id, address in founders.items()},
        groups=groups,
        owners=tuple(owners),
        level=LEVEL,
        meta=ShardGroup(tuple(sorted(founders))),
        levels=dict.fromkeys(founders, LEVEL),
    )


class _Slots:
    """A stand-in state machine that only writes a group's snapshot, from the backup's `slots`."""

    def __init__(self, contents: Contents, slots: list[int], count: Callable[[int], None]) -> None:
        self._contents = contents
        self._slots = slots
        self._count = count

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        raise NotImplementedError

    def install_files(self, reader: SnapshotReader) -> None:
        raise NotImplementedError

    def capture(self) -> _Slots:
        return self

    def write(self, writer: SnapshotWriter) -> None:
        with writer.open("state") as file:
            for piece in encode_snapshot(LEVEL, map(self._slot, self._slots)):
                file.write(piece)

    def close(self) -> None:
        pass

    def _slot(self, slot: int) -> tuple[Head, Pairs]:
        return Head(slot, SlotStatus.RUNNING, 0, 0, self._contents.length(slot)), self._records(slot)

    def _records(self, slot: int) -> Iterator[tuple[bytes, bytes]]:
        for key, value in self._contents.records(slot):
            yield key, (int.from_bytes(value) + _GAP).to_bytes(len(value)) if key == OPENED else value
        self._count(slot)
