"""Write current-format data directories. All members start from one snapshot of the old cluster's final state."""

from __future__ import annotations

from hashlib import blake2b
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from pyraft.admin import join_address
from pyraft.host import Request, normalize_address
from pyraft.host.conversion import first_members, write_directory

from ..settings import Settings
from ..store import GROUP, Store, raise_format
from .old_directory import OldDirectory
from .replay import OldMembers

_STORE_FORMAT: Final = 4
"""Store format after conversion; `ctl upgrade` raises it. Fixed, so that a later version can finish an interrupted
conversion with the same state.
"""


class NewCluster:
    """The state that every member starts with."""

    def __init__(self, source: OldDirectory, members: OldMembers, store: Store) -> None:
        """Take ownership of `store` and `members`, the result of replaying the log of `source`."""
        is_valid = 0 < len(source.cluster) <= 100 and source.cluster.isprintable()
        self.name = source.cluster if is_valid else Settings.cluster_name
        self.addresses = {id: _address(url) for id, url in sorted(members.urls.items())}
        self._term = source.last_term
        store.apply([Request(source.last, self._term, raise_format(_STORE_FORMAT))])
        self._store, self._index = store, source.last
        self._members = first_members(self.addresses, members.voters, members.promote, members.removed)
        about = f"{self.name}\n{source.last} {self._term} {sorted(members.voters)} {self.addresses}\n"
        self.id = blake2b(about.encode() + store.digest(), digest_size=16).hexdigest()
        """The cluster id: a hash of the result, so nodes from differing conversions refuse each other."""

    def write(self, directory: Path, node: int) -> None:
        """Make the data directory of a member. Raises DataDirectoryError, OSError."""
        write_directory(
            directory,
            self._store,
            self._members,
            cluster=self.name,
            cluster_id=self.id,
            group=GROUP,
            node=node,
            index=self._index,
            term=self._term,
        )


def _address(url: str) -> str:
    """Convert a member's URL to an address. The old version allowed 0.0.0.0, which means this machine."""
    parts = urlsplit(url)
    host = (parts.hostname or "").encode("idna").decode()
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    if parts.port is None:
        raise ValueError(f"expected an address with a port, got {url!r}")
    return normalize_address(join_address(host, parts.port))
