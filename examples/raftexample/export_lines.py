"""Decodes the lines of an export, many at a time. msgspec does that five times as fast as `json`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from .json_bytes import to_bytes

if TYPE_CHECKING:
    from .client import Export


class _Line(msgspec.Struct, gc=False):
    """A key, or a lease if it has a `ttl`."""

    key: str | dict[str, str] | None = None
    value: str | dict[str, str] | None = None
    revision: int | None = None
    lease: int = 0
    ttl: int = 0


_DECODER: Final = msgspec.json.Decoder(_Line)


def add_lines(export: Export, lines: bytes) -> None:
    """Add the keys and leases in whole `lines`. Raises ValueError."""
    try:
        decoded = _DECODER.decode_lines(lines)
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from None
    values, revisions = export.values, export.revisions
    for line in decoded:
        if line.ttl:
            export.ttls[line.lease] = line.ttl
            continue
        key = line.key.encode() if isinstance(line.key, str) else to_bytes(line.key)
        values[key] = line.value.encode() if isinstance(line.value, str) else to_bytes(line.value)
        revisions[key] = line.revision
        if line.lease:
            export.lease_of[key] = line.lease
