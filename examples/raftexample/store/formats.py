"""Formats: what all members of a cluster have agreed to understand.

    3    revisions, conditions, history; a store of up to 48 MiB
    4    a store of up to 256 MiB; snapshots say which format the store is at
    5    what a transaction deletes makes room for what it writes; the revision can be advanced
    6    the digest takes the CRC-32 and the length of a value of 512 bytes or more, instead of the value

A store is at one format, which is part of the replicated state. Every log begins at 3, so that an old one that is
applied again leads to the same state. `raise_format`, once applied, lifts it on every node at the same entry. It is
proposed when all members can read the new one: by the first leader of a new store (`examples.raftexample.founding`),
and by `ctl upgrade`, which asks them. Beyond FOUNDING, each member has to have announced it (FEATURE).
A node that cannot read it stops (`pyraft.host.versions`).

Commands begin with the byte FORMAT (`examples.raftexample.store.commands`) at every format, `raise_format` with RAISE,
`advance_revision` with ADVANCE.
"""

from __future__ import annotations

from typing import Final

from pyraft.host import Versions

OLDEST: Final = 3
NEWEST: Final = 6
"""The newest format that this version can read."""
FOUNDING: Final = 4
"""The format of a new store unless all founders announce NEWEST: release 1069777, which announces none, can read it."""

MAX_BYTES: Final = {3: 48 << 20, 4: 256 << 20, 5: 256 << 20, 6: 256 << 20}
"""The most that a store may hold at each format: keys, values, and PAIR_BYTES for each pair."""

FEATURE: Final = "store.format"
"""The name under which a node announces NEWEST (`pyraft.host.Group.announce`)."""

COUNTS_DELETIONS: Final = 5
ADVANCES_REVISIONS: Final = 5
HASHES_CHECKSUMS: Final = 6
"""The first format with each feature."""

RAISE: Final = b"\x04"

VERSIONS: Final = Versions(NEWEST, OLDEST, FEATURE, RAISE)


def raise_format(to: int) -> bytes:
    """Return the command that lifts the store to format `to`; nothing happens if it is there already."""
    return VERSIONS.request(to)
