"""Converts inline snapshots of format version 2, whose data is in the log itself, to files. Version 1 is refused.

The conversion runs each time the log is opened, until a newer snapshot replaces the inline one. The log keeps the old
bytes until then, so an interrupted conversion does no harm.
"""

from __future__ import annotations

import struct
import zlib
from typing import Final

from pyraft.host.membership import Members
from pyraft.host.snapshots.store import SnapshotStore
from raftpb import Snapshot

_HEAD: Final = struct.Struct(">4sBIIIQI")
_MAGIC: Final = b"host"
_VERSION: Final = 2


def is_inline(snapshot: Snapshot) -> bool:
    """Return True if `snapshot.data` holds the whole snapshot rather than a reference to files."""
    return snapshot.data.startswith(_MAGIC)


def with_files(group: int, snapshot: Snapshot, store: SnapshotStore) -> Snapshot:
    """Return `snapshot` with a reference to files; an inline snapshot is first written to `store`.

    Raises ValueError, OSError.
    """
    if not is_inline(snapshot):
        return snapshot
    data, metadata = snapshot.data, snapshot.metadata
    if len(data) < _HEAD.size:
        raise ValueError("the snapshot is cut short")
    _, version, crc, text_length, sessions_length, sessions_made, replies_crc = _HEAD.unpack_from(data)
    if version != _VERSION:
        raise ValueError(f"the snapshot has version {version}; this host reads {_VERSION}")
    middle = _HEAD.size + text_length
    end = middle + sessions_length
    text, sessions, content = data[_HEAD.size : middle], data[middle:end], data[end:]
    if end > len(data) or zlib.crc32(content, zlib.crc32(sessions, zlib.crc32(text))) != crc:
        raise ValueError("the snapshot has a wrong checksum")
    writer = store.begin(group)
    try:
        with writer.open("state") as file:
            file.write(content)
        members = Members.decode(text, metadata.conf_state)
        host = struct.pack(">QI", sessions_made, replies_crc) + sessions
        return writer.finish(metadata, members, host, has_machine=True)
    except BaseException:
        writer.abandon()
        raise
