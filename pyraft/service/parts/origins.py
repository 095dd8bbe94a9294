"""Where the objects with unknown fields were read, so that these fields go with them into any later write."""

from __future__ import annotations

import sys
import weakref
from typing import Any, Final, NamedTuple

from pyraft.service.parts.errors import StoredValueError
from pyraft.service.parts.stored_records import Stored, StoredValue, differences
from pyraft.service.parts.values import Codec

_FEW: Final = 64


class Origins:
    """Maps objects, by their identity, to what they were decoded from. It forgets an object that nobody else has."""

    def __init__(self) -> None:
        self._stored: dict[int, Stored] = {}
        self._weak: dict[int, weakref.ref[Any]] = {}
        self._strong: dict[int, object] = {}
        """Structs, tuples and dicts have no weak references. They are kept until a sweep finds them unused."""
        self._sweep_at = _FEW

    def add(self, value: object, stored: Stored) -> None:
        """Note that `value` was decoded from `stored`."""
        number = id(value)
        try:
            self._weak[number] = weakref.ref(value, lambda _: self._forget(number))
        except TypeError:
            self._strong[number] = value
        self._stored[number] = stored
        self._sweep_if_due()

    def get(self, value: object) -> Stored | None:
        """Return what `value` was decoded from, if that was noted."""
        return self._stored.get(id(value))

    def is_empty(self) -> bool:
        """Return True if no object is noted, as it is outside of a deploy."""
        if self._strong:
            self._sweep_at -= _FEW  # so a sweep comes even if nothing is added any more
            self._sweep_if_due()
        return not self._stored

    def _sweep_if_due(self) -> None:
        if len(self._strong) < self._sweep_at:
            return
        probe = {0: object()}
        unused = sys.getrefcount(probe.get(0))  # the count of an object that only a dict has
        for number in list(self._strong):
            if sys.getrefcount(self._strong.get(number)) <= unused:
                self._forget(number)
        self._sweep_at = max(_FEW, 2 * len(self._strong))

    def _forget(self, number: int) -> None:
        self._stored.pop(number, None)
        self._weak.pop(number, None)
        self._strong.pop(number, None)


ORIGINS: Final = Origins()


class Read(NamedTuple):
    """The `value` that was decoded from the `data` at `key`."""

    codec: Codec
    key: str
    data: bytes
    value: Any
    readable: bytes
    """`data` with the names that the class reads."""
    known: bytes
    """What `value` was encoded as at that time."""
    found: StoredValue | None
    """None if `data` has no unknown fields and no other names."""


def examine(codec: Codec, key: str, data: bytes) -> Read:
    """Decode a record, and compare it with what is stored. Raises StoredValueError."""
    try:
        first = _examine(codec, key, data, data)
    except StoredValueError:
        if (readable := codec.readable(data)) is data:
            raise
    else:
        if first.found is None or (readable := codec.readable(data)) is data:
            return first
    return _examine(codec, key, data, readable)


def _examine(codec: Codec, key: str, data: bytes, readable: bytes) -> Read:
    value = codec.decode(key, readable)
    known = codec.dump(value) or readable
    return Read(codec, key, data, value, readable, known, differences(key, value, known, data))


def read(codec: Codec, key: str, data: bytes) -> Read:
    """Decode a record for the program, and note where its objects come from. Raises StoredValueError."""
    result = examine(codec, key, data)
    found = result.found
    if found is None:
        return result
    for stored in found.parts:
        codec.stored_names.update({(stored.part.kind, field): name for field, name in stored.names.items()})
    if any(stored.unknown or stored.doubt for stored in found.parts):
        for stored in found.parts:
            if stored.part.fields is not None:
                ORIGINS.add(found.objects[stored.part], stored)
    return result


def read_value(codec: Codec, key: str, data: bytes) -> Any:
    """Return the value of stored bytes, outside a transaction. Raises StoredValueError."""
    return read(codec, key, data).value if codec.has_records else codec.decode(key, data)
