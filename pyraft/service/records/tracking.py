"""Tracks the records that one attempt at a transaction reads and writes, to preserve their unknown fields.

    value_trees       a value beside its plain form
    stored_records    what a stored value has beyond what the class reads
    origins           where the objects with unknown fields were read
    matching          which stored record a written one continues
    unknown_fields    encodes the written one with what it takes over

Outside of a deploy no record has unknown fields, and `finish` returns after one comparison for each value.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.msgpack import decode

from pyraft.service.records.codec import Codec
from pyraft.service.records.field_names import spelling
from pyraft.service.records.matching import Sources, Written, lenient_parts
from pyraft.service.records.origins import ORIGINS, Read, examine, read
from pyraft.service.records.stored_records import ITEM, Stored, StoredValue
from pyraft.service.records.unknown_fields import keep_unknown
from pyraft.service.records.value_trees import Contents, Part, containers_in, contents_of
from pyraft.service.store.errors import StoredValueError


class _Set(NamedTuple):
    codec: Codec
    key: str
    data: bytes
    value: object
    earlier: _Set | None
    """The write of this transaction that it replaces."""
    is_after_delete: bool
    contents: Contents | None
    """What the value held at `tx.set`, if the transaction had met unknown fields by then."""

    def tree(self, rereads: dict[int, _Reread]) -> tuple[Part, dict[Part, object]]:
        """Return the parts of the value. Its strings count as the same after a second read of the key."""
        objects: dict[Part, object] = {}
        root = Part(self.value, decode(self.data), objects, self.contents)
        for part, one in objects.items():
            reread = rereads.get(id(one))
            if reread is not None and reread.write.key == self.key and part.fields is None:
                objects[part] = reread.written
        return root, objects


class _Reread(NamedTuple):
    """An object within a value that was decoded from a `write` of this transaction, and the one that was written."""

    value: object
    written: object
    write: _Set


class Records:
    """Keys are whole keys."""

    def __init__(self) -> None:
        self._reads: list[Read] = []
        self._containers: dict[int, list[object]] = {}
        """By the identity of a value that was read: the objects within it, before the function could move them."""
        self._own_reads: dict[int, tuple[object, _Set]] = {}
        """By identity, the objects that were decoded from writes of this transaction."""
        self._rereads: dict[int, _Reread] = {}
        """By identity, the objects within those."""
        self._plain_reads: set[str] = set()
        """The keys that were read with a type that has no records, and so no unknown fields."""
        self._seen_keys: set[str] = set()
        """The keys that were read, or get an object that was read. A lenient table looks at no others."""
        self._has_met_unknown = False
        self._sets: dict[str, _Set] = {}
        self._deleted: dict[str, Codec] = {}
        self._written_kinds: set[type] = set()

    @property
    def has_writes(self) -> bool:
        """True if `finish` has something to do."""
        return bool(self._sets)

    def decode(self, codec: Codec, key: str, data: bytes) -> Any:
        """Return the value that the transaction reads at `key`. Raises StoredValueError."""
        if not codec.has_records:
            value = codec.decode(key, data)
            if key not in self._sets:
                self._plain_reads.add(key)
            return value
        if key in self._sets:
            value = codec.decode(key, data)
            self._own_reads[id(value)] = (value, self._sets[key])
            self._note_reread(codec, value, self._sets[key])
            return value
        result = read(codec, key, data)
        self._reads.append(result)
        self._seen_keys.add(key)
        if result.found is not None or result.postponed is not None:
            self._has_met_unknown = True
        elif codec.has_inner_records:
            self._containers[id(result.value)] = containers_in(result.value)
        return result.value

    def _note_reread(self, codec: Codec, value: object, write: _Set) -> None:
        if write.contents is None:
            return
        written_root, written = write.tree(self._rereads)
        objects: dict[Part, object] = {}
        root = Part(value, decode(codec.dump(value) or write.data), objects)
        for part, same in root.pairs(written_root):
            if objects[part] is not written[same]:
                self._rereads[id(objects[part])] = _Reread(objects[part], written[same], write)

    def note_set(self, codec: Codec, key: str, value: object, data: bytes) -> None:
        """Note that `value`, encoded as `data`, is written."""
        if codec.has_records:
            if (codec.is_lenient or not self._has_met_unknown) and ORIGINS.has_part_of(value):
                self._has_met_unknown = True
                self._seen_keys.add(key)
            contents = contents_of(value) if self._has_met_unknown and codec.has_inner_records else None
            earlier = self._sets[key]._replace(contents=None) if key in self._sets else None
            self._sets[key] = _Set(codec, key, data, value, earlier, key in self._deleted, contents)
            self._written_kinds |= codec.record_kinds
        else:
            self._sets.pop(key, None)

    def note_delete(self, codec: Codec, key: str) -> None:
        """Note a deletion."""
        self._sets.pop(key, None)
        self._deleted[key] = codec

    def needed_keys(self) -> list[str]:
        """Return the keys whose stored values `finish` needs. A deleted record may be the original of a written one."""
        replaced = [
            key
            for key, write in self._sets.items()
            if not write.is_after_delete and (not write.codec.is_lenient or key in self._seen_keys)
        ]
        if not self._deleted:
            return replaced
        deleted = [
            key
            for key, codec in self._deleted.items()
            if key not in self._sets and not codec.is_lenient and self._is_related(codec)
        ]
        return replaced + deleted

    def _is_related(self, codec: Codec) -> bool:
        """Return True if values of `codec` may have records of a class that the transaction writes."""
        return not self._written_kinds.isdisjoint(codec.record_kinds)

    def finish(self, stored: Mapping[str, bytes | None]) -> dict[str, bytes]:
        """Return the written values that unknown fields change, by key. Raises UnknownFieldsError."""
        reads = self._reads + self._reads_of_unread(stored)
        if self._has_met_unknown:
            reads = [one.compared() for one in reads if self._is_related(one.codec)]
        are_regular = all(one.found is None or one.found.is_regular for one in reads)
        if are_regular and ORIGINS.is_empty() and not any(write.codec.stored_names for write in self._sets.values()):
            return {}
        reads = [one for one in reads if self._is_related(one.codec)]
        matching = _Matching(self._own_reads, self._rereads, {*self._sets, *self._deleted})
        for one in reads:
            matching.add(one, self._containers.get(id(one.value), [one.value]))
        writes = [matching.written(write) for write in self._sets.values()]
        matching.sources.find(writes)
        for write in writes:
            if write.dropped:
                message = (
                    f"an attrs record at {write.key!r} may lose the unknown fields {list(write.dropped)}. Write the "
                    "object that you have read, name them in `removed=`, or give the table `strict=True`"
                )
                self._sets[write.key].codec.warn_once("dropped", message)
            if write.guessed_key is not None:
                message = (
                    f"a record at {write.key!r} gets the unknown fields of one at {write.guessed_key!r}, because it "
                    "resembles that one. Write the object that you have read, or give the table `strict=True`"
                )
                self._sets[write.key].codec.warn_once("guess", message)
        return {
            write.key: keep_unknown(self._sets[write.key].codec, write, self._sets[write.key].data) for write in writes
        }

    def _reads_of_unread(self, stored: Mapping[str, bytes | None]) -> list[Read]:
        """Decode the needed values that the function has not read, or not as the class that it writes."""
        known = {(one.key, one.codec) for one in self._reads}
        reads = []
        for key in self.needed_keys():
            write = self._sets.get(key)
            codec = self._deleted[key] if write is None else write.codec
            data = stored[key]
            if data is None or (key, codec) in known:
                continue
            try:
                reads.append(examine(codec, key, data))
            except StoredValueError:
                if write is not None and (found := _misfit(write, data)) is not None:
                    if (unread := self._unread_names(key)) is not None:
                        found.migrate(unread)
                    reads.append(Read(codec, key, data, None, write.data, write.data, found))
        return reads

    def _unread_names(self, key: str) -> set[Any] | None:
        """Return the stored names at `key` that no read of the function knew; None if it has not read the key."""
        if key in self._plain_reads:
            return set()
        unread = None
        for found in (one.compared().found for one in self._reads if one.key == key):
            parts = [] if found is None else found.parts
            names = {name for stored in parts for name in stored.unknown}
            names.update(name for stored in parts if stored.doubt for name in stored.doubt[0])
            unread = names if unread is None else unread & names
        return unread


def _misfit(write: _Set, data: bytes) -> StoredValue | None:
    """Compare a value that the class cannot read, as with a new member of an enum, with the one that replaces it."""
    with suppress(Exception):  # it may not even be MessagePack
        before, after = decode(data), decode(write.data)
        if type(before) is not dict or set(map(spelling, before)) & set(map(spelling, after)):
            return StoredValue(
                write.key, write.codec.load(write.data), write.data, data, write.codec.removed, is_misfit=True
            )
    return None


class _Matching:
    """Prepares the reads and the writes of a transaction for `Sources`."""

    def __init__(
        self, own_reads: dict[int, tuple[object, _Set]], rereads: dict[int, _Reread], changed_keys: set[str]
    ) -> None:
        self._own_reads = own_reads
        self._rereads = rereads
        self._places: dict[StoredValue, dict[Hashable, list[Stored]]] = {}
        self._values: dict[tuple[str, Codec], StoredValue] = {}
        self._origins: dict[int, Stored] = {}
        self._objects: list[object] = []
        """Those whose identity counts. They are kept, so that no other object gets the same."""
        self.sources = Sources(changed_keys, self._origin_of)

    def add(self, read: Read, containers: list[object]) -> None:
        """Take a value that was read, and what `containers_in` returned for it then."""
        codec, found = read.codec, read.found
        as_read: dict[int, object] = {}
        if found is None:
            # The program may have changed its objects since, so fresh ones stand for them.
            fresh = codec.load(read.readable)
            found = StoredValue(read.key, fresh, read.known, read.data, codec.removed)
            as_read = {id(stand_in): one for stand_in, one in zip(containers_in(fresh), containers, strict=False)}
        first = self._values.setdefault((read.key, codec), found)
        if found.is_misfit:
            return
        self._objects.append(found)
        # What a second decoding gives again, such as a small number or a default, says nothing about a copy.
        again = StoredValue(read.key, codec.load(read.readable), read.known, read.known, codec.removed)
        constants = {id(value) for value in again.objects.values()}
        # A key that is read twice has one record, though two objects. Only sets may come in another order.
        is_alike = [one.part.signature for one in first.parts] == [one.part.signature for one in found.parts]
        for stored, same in zip(found.parts, first.parts if is_alike else found.parts, strict=True):
            if stored.part.fields is None:
                continue
            value = found.objects[stored.part]
            objects = {name: found.objects[part] for name, part in stored.part.fields.items()}
            if type(as_read.get(id(value))) is stored.part.kind:
                value = as_read[id(value)]
                objects = {name: _field_of(value, name) for name in objects}
                self._objects.append(objects)
            if id(value) not in constants:
                self._origins[id(value)] = same
            self.sources.add(same, {name: one for name, one in objects.items() if id(one) not in constants})

    def written(self, write: _Set) -> Written:
        """Return a write with the parts of its value, as that was at `tx.set`."""
        codec = write.codec
        if write.contents is not None:
            root, objects = write.tree(self._rereads)
        else:
            value = write.value if codec.dump(write.value) == write.data else codec.load(write.data)
            objects = {}
            root = Part(value, decode(write.data), objects)
        origin = self._origin_of(write.value, write.key)
        lenient = set() if codec.is_strict else lenient_parts(root, is_lenient=codec.is_lenient)
        return Written(
            write.key, root, objects, self._replaced_by(write), origin, write.is_after_delete, codec.is_strict, lenient
        )

    def _replaced_by(self, write: _Set) -> Stored | None:
        """Return the record at the key before `write`: the source of an earlier write, or else the stored one."""
        if write.earlier is not None:
            return self._source_of(write.earlier)
        found = None if write.is_after_delete else self._values.get((write.key, write.codec))
        return None if found is None else found.root

    def _source_of(self, write: _Set) -> Stored | None:
        origin = self._origin_of(write.value, write.key)
        if origin is None:
            return self._replaced_by(write)
        return None if write.is_after_delete and origin.key == write.key else origin

    def _origin_of(self, value: object, key: str) -> Stored | None:
        """Return the record that `value`, which is written to `key`, was read from."""
        if id(value) in self._own_reads:
            return self._source_of(self._own_reads[id(value)][1])
        if (reread := self._rereads.get(id(value))) is not None:
            write = reread.write
            origin = self._origin_of(reread.written, write.key)
            return None if origin is None or (write.is_after_delete and origin.key == write.key) else origin
        origin = self._origins.get(id(value))
        if origin is None and (origin := ORIGINS.get(value)) is not None:
            return self._as_of_now(origin, key)
        return origin

    def _as_of_now(self, earlier: Stored, key: str) -> Stored:
        """Return a record that was read before this transaction as it is now: its unknown fields may have changed."""
        for (stored_key, _), found in self._values.items():
            if stored_key != earlier.key:
                continue
            places = self._places_in(found)
            here = places.get((earlier.place, earlier.part.kind))
            if here and key == earlier.key and ITEM not in earlier.place:
                return here[0]
            equal = places.get((earlier.place, earlier.part.kind, earlier.part.signature))
            if equal:
                return next((one for one in equal if one.unknown == earlier.unknown), equal[0])
        return earlier

    def _places_in(self, found: StoredValue) -> dict[Hashable, list[Stored]]:
        """Return the parts of a value by their place and class, and also by these and their signature."""
        if found not in self._places:
            places = self._places[found] = {}
            for one in found.parts:
                places.setdefault((one.place, one.part.kind), []).append(one)
                places.setdefault((one.place, one.part.kind, one.part.signature), []).append(one)
        return self._places[found]


def _field_of(record: object, name: Any) -> object:
    return record.get(name) if isinstance(record, dict) else getattr(record, name, None)
