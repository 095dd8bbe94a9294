"""The state machine: a dictionary that applies a repeated write only once. Replace this file with your own."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

MAX_KEY_BYTES: Final = 4096
MAX_VALUE_BYTES: Final = 1 << 20
REMEMBERED_REQUESTS: Final = 100_000
"""All members must have the same number here, because it decides what a command does."""

Command = tuple[bytes, bytes, bytes]
"""A key, its new value, and the id of the request. An empty id means that the client does not retry."""

StoreCopy = tuple[dict[bytes, bytes], list[bytes]]


def make_command(key: bytes, value: bytes, request_id: bytes) -> Command:
    """Check a write before it is proposed. A command that `apply` cannot handle would stop every member."""
    if not (type(key) is type(value) is type(request_id) is bytes):
        raise TypeError("the key, the value and the request id must be bytes")
    if len(key) > MAX_KEY_BYTES or len(request_id) > MAX_KEY_BYTES or len(value) > MAX_VALUE_BYTES:
        raise ValueError(f"a key or a request id may have {MAX_KEY_BYTES} bytes, and a value {MAX_VALUE_BYTES}")
    return key, value, request_id


class Store:
    """Every member applies the same commands in the same order, so nothing here may depend on time or chance."""

    def __init__(self, values: dict[bytes, bytes], request_ids: list[bytes]) -> None:
        self.values = values
        self._request_ids = set(request_ids)
        self._oldest_first = deque(request_ids)

    def apply(self, commands: Iterable[Command]) -> None:
        """Carry out committed commands."""
        for key, value, request_id in commands:
            if request_id in self._request_ids:
                continue
            self.values[key] = value
            if request_id:
                self._request_ids.add(request_id)
                self._oldest_first.append(request_id)
        for _ in range(len(self._oldest_first) - REMEMBERED_REQUESTS):
            self._request_ids.remove(self._oldest_first.popleft())

    def copy(self) -> StoreCopy:
        """Return the arguments for an equal Store. Later commands do not change them."""
        return self.values.copy(), list(self._oldest_first)
