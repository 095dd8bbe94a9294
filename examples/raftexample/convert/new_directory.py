"""Write today's data directories. All members start with the same log: one snapshot of the old cluster's last state."""

from __future__ import annotations

from contextlib import closing
from hashlib import blake2b
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from pyraft.host import Request, normalize_address
from pyraft.host.identity import founding_number, group_number
from pyraft.host.log.interface import GroupRecord, NodesRecord, Write
from pyraft.host.log.sqlite import open_sqlite
from pyraft.host.membership import Goal, Members
from pyraft.host.net.nodes import table_replacing
from pyraft.host.replica.state import ReplicaState
from pyraft.host.snapshots.store import snapshots_in
from raftpb import ConfState, HardState

from ..node import GROUP
from ..settings import Settings
from ..settings.checks import bracketed
from ..store import Store, raise_format
from .old_directory import OldDirectory
from .replay import OldMembers

_STORE_FORMAT: Final = 4
"""Fixed, so that a later version completes a conversion with the same state. `ctl upgrade` raises it."""


class NewCluster:
    """The state that every member starts with."""

    def __init__(self, source: OldDirectory, members: OldMembers, store: Store) -> None:
        """Take over `store` and `members`, which the log of `source` has led to."""
        is_valid = 0 < len(source.cluster) <= 100 and source.cluster.isprintable()
        self.name = source.cluster if is_valid else Settings.cluster_name
        self.addresses = {id: _address(url) for id, url in sorted(members.urls.items())}
        self._term = source.last_term
        store.apply([Request(source.last, self._term, raise_format(_STORE_FORMAT))])
        self._state = ReplicaState(store)
        self._state.index = source.last
        self._state.members = _members(members, self.addresses)
        about = f"{self.name}\n{source.last} {self._term} {sorted(members.voters)} {self.addresses}\n"
        self.id = blake2b(about.encode() + store.digest(), digest_size=16).hexdigest()
        """Conversions with different results are different clusters, whose nodes refuse each other."""

    def write(self, directory: Path, node: int) -> None:
        """Make the data directory of a member. Raises DataDirectoryError, OSError, sqlite3.Error."""
        number = group_number(GROUP)
        record = GroupRecord(number, GROUP, founding_number(self.id, GROUP, self.addresses))
        with (
            closing(open_sqlite(directory, cluster=self.name, cluster_id=self.id, node=node)) as log,
            closing(self._state.capture(self._term)) as captured,
        ):
            snapshot = captured.write(snapshots_in(directory), number)
            write = Write(number, hard_state=HardState(self._term, 0, captured.index), snapshot=snapshot)
            log.commit([record, write, NodesRecord(table_replacing(self.name, self.addresses))])


def _members(old: OldMembers, addresses: dict[int, str]) -> Members:
    learners = frozenset(addresses) - old.voters
    conf_state = ConfState(voters=sorted(old.voters), learners=sorted(learners))
    members = Members(conf_state, addresses, removed=old.removed, version=1)
    return members.with_goal(Goal(old.voters | old.promote, learners - old.promote)) if old.promote else members


def _address(url: str) -> str:
    """Return a member's address. The old version took 0.0.0.0, which leads to the same machine."""
    parts = urlsplit(url)
    host = (parts.hostname or "").encode("idna").decode()
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    return normalize_address(f"{bracketed(host)}:{parts.port}")
