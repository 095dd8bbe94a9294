"""Records: the values that one run of a transaction has read and written, as far as unknown fields depend on them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pyraft.service.parts.unknown_fields import keep_unknown
from pyraft.service.parts.values import Codec


class Records:
    """Keys are whole keys."""

    def __init__(self) -> None:
        self._written: dict[str, tuple[Codec, bytes] | None] = {}
        self.has_writes = False
        """True if `finish` has something to do."""

    def decode(self, codec: Codec, key: str, data: bytes) -> Any:
        """Return the value that the transaction reads at `key`. Raises StoredValueError."""
        return codec.decode(key, data)

    def note_set(self, codec: Codec, key: str, value: object, data: bytes) -> None:
        """Note a write."""
        if codec.has_records and self._written.get(key, codec):
            self._written[key] = (codec, data)
            self.has_writes = True

    def note_delete(self, codec: Codec, key: str) -> None:
        """Note a deletion."""
        self._written[key] = None

    def needed_keys(self) -> list[str]:
        """Return the written and deleted keys whose stored values `finish` needs."""
        return [key for key, written in self._written.items() if written]

    def finish(self, stored: Mapping[str, bytes | None]) -> dict[str, bytes]:
        """Return the written values that unknown fields change, by key."""
        return {
            key: keep_unknown(written[0], before, written[1])
            for key, written in self._written.items()
            if written and (before := stored[key]) is not None
        }
