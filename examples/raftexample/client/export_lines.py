"""Decodes the lines of an export, many at a time. msgspec does that five times as fast as `json`."""

from __future__ import annotations

from typing import Final

import msgspec

from ..json_bytes import to_bytes


class _Line(msgspec.Struct, gc=False):
    """A key, or a lease if it has a `ttl`."""

    key: str | dict[str, str] | None = None
    value: str | dict[str, str] | None = None
    revision: int | None = None
    lease: int = 0
    ttl: int = 0


_DECODER: Final = msgspec.json.Decoder(_Line)


def add_lines(
    lines: bytes,
    values: dict[bytes, bytes],
    revisions: dict[bytes, int | None],
    ttls: dict[int, int],
    lease_of: dict[bytes, int],
) -> None:
    """Add the keys and leases in whole `lines` to the parts of an `Export`. Raises ValueError."""
    try:
        decoded = _DECODER.decode_lines(lines)
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from None
    for line in decoded:
        if line.ttl:
            ttls[line.lease] = line.ttl
            continue
        key = line.key.encode() if isinstance(line.key, str) else to_bytes(line.key)
        values[key] = line.value.encode() if isinstance(line.value, str) else to_bytes(line.value)
        revisions[key] = line.revision
        if line.lease:
            lease_of[key] = line.lease
