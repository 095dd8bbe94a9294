"""Records: the contents of one slot, in order of their keys, and how a copy of them is updated.

Everything that belongs to a slot is a record: the pairs of clients, and their sessions. So copying the records copies
the whole slot.

Each record is in one of BUCKETS buckets, chosen by a checksum of its key, and each bucket has a sum over its records.
Two copies differ only in buckets with different sums. `page` reads these from one copy, and `replace` writes them to
the other. A page replaces all records in its range. So writing it twice has the same effect as writing it once, and
deleted records disappear.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from functools import lru_cache
from hashlib import blake2b
from struct import Struct, error
from typing import Final, NamedTuple
from zlib import crc32

from sortedcontainers import SortedDict

from ..slots import SLOTS

BUCKETS: Final = 64
ALL_BUCKETS: Final = 2**BUCKETS - 1
"""The bitmask of all buckets. Sets of buckets are bitmasks."""

SUM_BYTES: Final = 16
PAGE_BYTES: Final = 256 << 10
"""A page ends once its records reach this many bytes."""

_MAX_PASSED_BYTES: Final = 4 << 20
_PASSING_BYTES: Final = 256
"""Overhead charged per scanned record. A page also ends after scanning `_MAX_PASSED_BYTES`."""
_MAX_CHANGED: Final = 256
"""Number of changed records that triggers an update of the otherwise lazily computed sums."""

_MODULUS: Final = 2 ** (8 * SUM_BYTES)
_HEAD: Final = Struct(">QII")
RECORD: Final = Struct(">II")


class Page(NamedTuple):
    """All records in `buckets` with `begin` <= key < `end`. An empty `end` means no upper bound."""

    buckets: int
    begin: bytes
    end: bytes
    records: list[tuple[bytes, bytes]]

    def encode(self) -> bytes:
        """Encode this page."""
        head = _HEAD.pack(self.buckets, len(self.begin), len(self.end))
        return head + self.begin + self.end + encode_records(self.records)

    @staticmethod
    def decode(data: bytes) -> Page:
        """Read what `encode` wrote. Raises ValueError."""
        try:
            buckets, begin, end = _HEAD.unpack_from(data)
        except error:
            raise ValueError("a page is cut short") from None
        middle = _HEAD.size + begin
        return Page(buckets, data[_HEAD.size : middle], data[middle : middle + end], decode_records(data, middle + end))


@lru_cache(maxsize=SLOTS)  # every digest needs every slot's total, and most are unchanged
def add_up(sums: bytes) -> bytes:
    """Return the sum over all buckets."""
    whole = sum(int.from_bytes(sums[at : at + SUM_BYTES]) for at in range(0, len(sums), SUM_BYTES))
    return (whole % _MODULUS).to_bytes(SUM_BYTES)


def encode_records(records: list[tuple[bytes, bytes]]) -> bytes:
    """Return keys and values as bytes."""
    return b"".join(part for key, value in records for part in (RECORD.pack(len(key), len(value)), key, value))


def decode_records(data: bytes, position: int = 0) -> list[tuple[bytes, bytes]]:
    """Read what `encode_records` wrote, from `position` to the end. Raises ValueError."""
    records = []
    while position < len(data):
        if position + RECORD.size > len(data):
            raise ValueError("records are cut short")
        key, value = RECORD.unpack_from(data, position)
        middle = position + RECORD.size + key
        position = middle + value
        if position > len(data):
            raise ValueError("records are cut short")
        records.append((data[middle - key : middle], data[middle:position]))
    return records


class BaseRecords(ABC):
    """Records by key, wherever they are kept."""

    __slots__ = ("is_shared", "size")

    size: int
    """Bytes of keys and values."""
    is_shared: bool
    """True if a snapshot capture shares these records, so writers must modify a copy."""

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, if there is one."""

    @abstractmethod
    def put(self, key: bytes, value: bytes) -> None:
        """Write a record, replacing any existing one."""

    @abstractmethod
    def delete(self, key: bytes) -> bool:
        """Delete a record; return False if there is none."""

    @abstractmethod
    def range(self, begin: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the records with `begin` <= key < `end`, in order. An empty `end` means no upper bound."""

    @abstractmethod
    def sums(self) -> bytes:
        """Return the sum of each bucket, in SUM_BYTES each."""

    @abstractmethod
    def emptied(self) -> BaseRecords:
        """Return an empty replacement for these records, in constant time."""

    def copy(self) -> BaseRecords:
        """Return a modifiable copy. Only subclasses that can be shared implement this."""
        raise NotImplementedError

    def total(self) -> bytes:
        """Return a checksum of all records."""
        return add_up(self.sums())

    def page(self, buckets: int, begin: bytes) -> Page:
        """Return one page of the records in `buckets`, from key `begin` on.

        The page may be empty if the scan skipped many records of other buckets.
        """
        found: list[tuple[bytes, bytes]] = []
        size = passed = 0
        for key, value in self.range(begin, b""):
            if passed >= _MAX_PASSED_BYTES:
                return Page(buckets, begin, key, found)
            passed += len(key) + len(value) + _PASSING_BYTES
            if not buckets >> _bucket(key) & 1:
                continue
            if size >= PAGE_BYTES:
                return Page(buckets, begin, key, found)
            found.append((key, value))
            size += len(key) + len(value)
        return Page(buckets, begin, b"", found)

    def replace(self, page: Page) -> None:
        """Replace all records in the key range and buckets of `page` with the page's records."""
        old = [key for key, _ in self.range(page.begin, page.end) if page.buckets >> _bucket(key) & 1]
        for key in old:
            self.delete(key)
        for key, value in page.records:
            self.put(key, value)


class Records(BaseRecords):
    """Records in memory."""

    __slots__ = ("_changed", "_sums", "_values")

    def __init__(self) -> None:
        self._values: SortedDict[bytes, bytes] = SortedDict()
        self._sums = bytearray(BUCKETS * SUM_BYTES)
        self._changed: set[bytes] = set()
        """Changed keys not yet added back to the sums. Deferred, since they may change again before the sums are
        read.
        """
        self.size = 0
        self.is_shared = False

    def __len__(self) -> int:
        return len(self._values)

    def copy(self) -> Records:
        """Return a modifiable copy."""
        copy = Records()
        copy._values = self._values.copy()
        copy._sums = bytearray(self.sums())
        copy.size = self.size
        return copy

    def emptied(self) -> Records:
        """Return a new, empty `Records`."""
        return Records()

    def get(self, key: bytes) -> bytes | None:
        """Return the value at `key`, if there is one."""
        return self._values.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        """Write a record, replacing any existing one."""
        old = self._values.get(key)
        self._begin_change(key, old)
        self._values[key] = value
        self.size += len(value) - len(old) if old is not None else len(key) + len(value)

    def delete(self, key: bytes) -> bool:
        """Delete a record; return False if there is none."""
        old = self._values.get(key)
        if old is None:
            return False
        self._begin_change(key, old)
        del self._values[key]
        self.size -= len(key) + len(old)
        return True

    def sums(self) -> bytes:
        """Return the sum of each bucket, in SUM_BYTES each."""
        for key in self._changed:
            if (value := self._values.get(key)) is not None:
                self._count(key, value, 1)
        self._changed.clear()
        return bytes(self._sums)

    def _begin_change(self, key: bytes, old: bytes | None) -> None:
        """Subtract a record from the sums, unless already done. `old` is its value, or None if it is absent."""
        if key not in self._changed:
            if len(self._changed) >= _MAX_CHANGED:
                self.sums()
            self._changed.add(key)
            if old is not None:
                self._count(key, old, -1)

    def _count(self, key: bytes, value: bytes, sign: int) -> None:
        count(self._sums, key, value, sign)

    def range(self, begin: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the records with `begin` <= key < `end`, in order. An empty `end` means no upper bound."""
        values = self._values
        return ((key, values[key]) for key in values.irange(begin, end or None, (True, False)))


def count(sums: bytearray, key: bytes, value: bytes, sign: int) -> None:
    """Add a record to the sum of its bucket, or with `sign` -1 take it out."""
    digest = blake2b(len(key).to_bytes(4) + key + value, digest_size=SUM_BYTES).digest()
    at = _bucket(key) * SUM_BYTES
    changed = int.from_bytes(sums[at : at + SUM_BYTES]) + sign * int.from_bytes(digest)
    sums[at : at + SUM_BYTES] = (changed % _MODULUS).to_bytes(SUM_BYTES)


def _bucket(key: bytes) -> int:
    """Return a key's bucket from the CRC's upper bits, since keys in one slot tend to share the lower bits."""
    return crc32(key) >> 26
