"""Matches each written record to its source: the stored record whose unknown fields it must keep.

    the written object                        its source
    was read                                  the record that it was read from, wherever that was
    is another, in the place of a record      that record; in a collection, one that is unchanged
    is a copy, and its original is gone       the original; this is a guess, which a strict table refuses
    is none of these                          none: it is new

No library tells a copy from a new object. But a copy holds the very objects that were decoded for its original, such as
its strings, and most of its fields are equal. Where that leaves a doubt about unknown fields, nothing is written.

Attrs objects are lenient unless their table is strict, since programs rely on that: nothing is guessed for them, and in
a doubt they are written without a source.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Collection, Hashable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from pyraft.service.records.field_names import is_attrs
from pyraft.service.records.stored_records import Stored
from pyraft.service.records.value_trees import Part
from pyraft.service.store.errors import UnknownFieldsError

_ALIKE: Final = 0.5
"""A record may be a changed copy of another if this share of their fields is equal."""

_DROP: Final = "call `tx.delete` for the key before `tx.set` to drop them"
_WAY_OUT: Final = (
    "To keep them, write the object that you have read, with your changes, or write it first and its copy after it. "
    "To drop them, call `tx.delete` for the key before `tx.set`"
)


@dataclass(slots=True, eq=False)
class Written:
    """The last value that a transaction writes at `key`."""

    key: str
    root: Part
    objects: dict[Part, object]
    replaces: Stored | None
    """The record whose place it takes."""
    origin: Stored | None
    """The record that it was read from."""
    is_after_delete: bool
    """The key was deleted first: the program wants none of its fields, and no question about them."""
    is_strict: bool
    lenient: set[Part]
    sources: dict[Part, Stored] = field(default_factory=dict)
    guessed_key: str | None = None
    """Another key, from which it gets unknown fields because it resembles a record there."""
    dropped: tuple[str, ...] = ()
    """Unknown fields that a lenient part may lose."""

    def refuse(self, part: Part, error: UnknownFieldsError) -> None:
        """Raise `error`, or only note its fields if `part` is lenient."""
        if part not in self.lenient:
            raise error
        self.dropped = error.fields


def lenient_parts(part: Part, *, is_lenient: bool) -> set[Part]:
    """Return the attrs objects in `part`, their collections and all within them; with `is_lenient`, every part."""
    is_lenient = is_lenient or all(is_attrs(one.kind) for one in part.items or [part])
    found = {part} if is_lenient else set()
    for child in part.children():
        if child.fields is not None or child.items is not None:
            found |= lenient_parts(child, is_lenient=is_lenient)
    return found


class Sources:
    """Finds the sources for all writes of a transaction together."""

    def __init__(self, changed_keys: Collection[str], origin_of: Callable[[object, str], Stored | None]) -> None:
        """`changed_keys` are written or deleted. `origin_of` takes an object, and the key that it is written to."""
        self._changed_keys = changed_keys
        self._origin_of = origin_of
        self._by_kind: dict[type, list[Stored]] = {}
        self._by_signature: dict[Hashable, list[Stored]] = {}
        self._by_object: dict[tuple[Hashable, int], list[Stored]] = {}
        """By a field, and the identity of the object that was decoded for it."""
        self._own_objects: dict[Stored, list[object]] = {}
        self._written_as_objects: set[Stored] = set()
        self._written_signatures: set[Hashable] = set()
        self._continued: set[Stored] = set()
        self._without_place: deque[tuple[Written, Part]] = deque()

    def add(self, stored: Stored, own_objects: dict[Hashable, object]) -> None:
        """Take a record that the transaction has read, replaced or deleted.

        `own_objects`: by field, those that only this record and its copies hold, unlike a small number or a constant.
        """
        if stored not in self._own_objects:
            self._by_kind.setdefault(stored.part.kind, []).append(stored)
            self._by_signature.setdefault(stored.part.signature, []).append(stored)
        self._own_objects[stored] = list(own_objects.values())
        for name, value in own_objects.items():
            self._by_object.setdefault((name, id(value)), []).append(stored)

    def find(self, writes: list[Written]) -> None:
        """Fill in the `sources` of each write. Raises UnknownFieldsError."""
        for write in writes:
            self._written_signatures.update(part.signature for part in write.root.records())
            origins = (self._origin(write, part) for part in write.root.records())
            self._written_as_objects.update(origin for origin in origins if origin is not None)
        self._continued.update(self._written_as_objects)
        for write in writes:
            self._visit(write, write.root, write.replaces)
        # Only now is it known which records are gone from their places.
        new = []
        while self._without_place:
            write, part = self._without_place.popleft()
            original = None if part in write.lenient else self._original(write, part)
            if original is not None and (carried := self._carried_from(original)):
                if write.is_strict and write.is_after_delete:
                    original = None
                elif write.is_strict:
                    raise _error(write, carried, f"a record resembles one at {original.key!r}, and the table is strict")
                elif original.key != write.key:
                    write.guessed_key = original.key
            self._continue(write, part, original)
            if original is None and not write.is_after_delete:
                new.append((write, part))
        self._check_new(new)

    def _carried_from(self, original: Stored) -> list[Stored]:
        """Return the records in `original` whose unknown fields would go to a copy only because of the guess."""
        inner = [one for one in original.walk()[1:] if one not in self._written_as_objects]
        return [one for one in (original, *inner) if one.unknown]

    def _origin(self, write: Written, part: Part) -> Stored | None:
        origin = write.origin if part is write.root else self._origin_of(write.objects[part], write.key)
        return origin if origin is not None and origin.part.kind is part.kind else None

    def _visit(self, write: Written, part: Part, replaced: Stored | None) -> None:
        """Find the source of `part`, which takes the place of `replaced`, and of all within it."""
        try:
            self._match(write, part, replaced)
        except UnknownFieldsError as error:
            write.refuse(part, error)
            for child in part.children():
                self._visit(write, child, None)

    def _match(self, write: Written, part: Part, replaced: Stored | None) -> None:
        if part.items is not None:
            self._visit_items(write, part.items, replaced)
        elif part.fields is None:
            return
        elif (origin := self._origin(write, part)) is not None:
            is_dropped = write.is_after_delete and origin.key == write.key
            self._continue(write, part, None if is_dropped else origin)
        elif replaced is not None and replaced.part.kind is part.kind:
            self._continue(write, part, replaced, is_certain=self._is_rewrite(write, part, replaced))
        else:
            self._without_place.append((write, part))

    def _continue(self, write: Written, part: Part, source: Stored | None, *, is_certain: bool = True) -> None:
        """Without `is_certain`, the records within `part` must find their own sources."""
        if source is not None:
            _check_no_doubt(write, source)
            _check_twins_unchanged(write, part, source)
            write.sources[part] = source
            self._continued.add(source)
        for name, inner in (part.fields or {}).items():
            self._visit(write, inner, source.fields.get(name) if source is not None and is_certain else None)

    def _visit_items(self, write: Written, items: list[Part], replaced: Stored | None) -> None:
        """An item has no name, and its position may be another's now. So only an unchanged one has a place."""
        unchanged: dict[Hashable, list[Stored]] = {}
        if replaced is not None:
            _check_no_doubt(write, replaced)
            for stored in replaced.items:
                if stored not in self._written_as_objects:
                    unchanged.setdefault(stored.part.signature, []).append(stored)
        others = [item for item in items if self._origin(write, item) is None]
        counts = Counter(item.signature for item in others)
        taken: dict[Part, Stored] = {}
        for item in others:
            if twins := unchanged.get(item.signature):
                shared = self._sharing(write, item)
                twin = next((one for one in twins if one in shared), twins[0])
                if twin not in shared and counts[item.signature] < len(twins) and _differ(twins):
                    raise _error(write, twins, "equal items have different ones, and it cannot tell which item is left")
                twins.remove(twin)
                counts[item.signature] -= 1
                taken[item] = twin
        for item in items:
            if item.fields is not None and item in taken:
                self._continue(write, item, taken[item])
            else:
                self._visit(write, item, taken.get(item))

    def _is_rewrite(self, write: Written, part: Part, replaced: Stored) -> bool:
        """Return True unless `part` rather continues another record than `replaced`. Raises if that matters."""
        shared = self._sharing(write, part)
        is_copy = replaced in shared
        if not is_copy and replaced in self._written_as_objects:
            if replaced.unknown:
                raise _error(write, [replaced], "its record has moved, and the new one may or may not continue it")
            return False
        likeness = part.likeness(replaced.part)
        # Copies of small numbers, or through JSON, share no object. If two records change places, that may be a swap.
        is_exchanged = not is_copy and replaced.part.signature in self._written_signatures
        for other in [*shared, *(self._equal(part, also_without_trace=True) if is_exchanged else ())]:
            other_likeness = part.likeness(other.part)
            is_closer = other_likeness > likeness or (other_likeness == likeness and other in shared and not is_copy)
            if is_closer and other is not replaced:
                if other.unknown != replaced.unknown:
                    raise _error(write, [replaced, other], f"the record may be a copy of the one at {other.key!r}")
                return not _differ([replaced, other])
        return True

    def _original(self, write: Written, part: Part) -> Stored | None:
        """Return the record that a part without a place is a copy of, if that one is gone. Raises if it may be one."""
        alike = [one for one in self._sharing(write, part) if part.likeness(one.part) >= _ALIKE]
        candidates = alike or [one for one in self._equal(part) if self._is_gone(one)]
        if write.is_after_delete:
            candidates = [one for one in candidates if one.key != write.key]
        best = max((part.likeness(one.part) for one in candidates), default=0)
        candidates = [one for one in candidates if part.likeness(one.part) == best]
        gone = [one for one in candidates if self._is_gone(one)]
        if gone and not _differ(candidates):
            return gone[0]
        if not write.is_after_delete and any(one.unknown for one in candidates):
            raise _error(write, candidates, f"the record may or may not be a copy of the one at {candidates[0].key!r}")
        return None

    def _check_new(self, new: list[tuple[Written, Part]]) -> None:
        """Raise if a record that seems new may be one that is gone, which would then lose its unknown fields."""
        gone = {
            kind: [one for one in records if one.unknown and self._is_gone(one)]
            for kind, records in self._by_kind.items()
        }
        for write, part in new:
            if write.dropped and part in write.lenient:
                continue
            shared = self._sharing(write, part)
            for one in gone.get(part.kind, ()):
                # A record of small numbers leaves no trace in a copy. Any dict is of the same class.
                has_no_trace = not self._own_objects[one] and bool(part.names.keys() & one.part.names.keys())
                if has_no_trace or one in shared or part.likeness(one.part) >= _ALIKE:
                    problem = f"a record may or may not continue one that is gone from {one.key!r}"
                    write.refuse(part, _error(write, [one], problem))

    def _sharing(self, write: Written, part: Part) -> list[Stored]:
        """Return the records whose own objects `part` holds, in the same fields."""
        found: dict[Stored, None] = {}
        for name, inner in (part.fields or {}).items():
            for stored in self._by_object.get((name, id(write.objects[inner])), ()):
                if stored.part.kind is part.kind:
                    found[stored] = None
        return list(found)

    def _equal(self, part: Part, *, also_without_trace: bool = False) -> list[Stored]:
        """Return the equal records at keys that change. Records of numbers alone are often equal by chance, and are
        left out: a copy would share their large numbers. `also_without_trace`: keep those that have none.
        """
        found = []
        for one in self._by_signature.get(part.signature, ()):
            objects = self._own_objects[one]
            has_more_than_numbers = any(not isinstance(value, int | float) for value in objects)
            if one.key in self._changed_keys and (has_more_than_numbers or (also_without_trace and not objects)):
                found.append(one)
        return found

    def _is_gone(self, stored: Stored) -> bool:
        return stored.key in self._changed_keys and stored not in self._continued


def _differ(records: list[Stored]) -> bool:
    """Return True unless the records have the same unknown fields, at every depth."""

    def unknown_in(record: Stored) -> list[Any]:
        depth = len(record.place)
        return [(one.place[depth:], one.unknown) for one in record.walk() if one.unknown]

    return any(unknown_in(one) != unknown_in(records[0]) for one in records[1:])


def _check_no_doubt(write: Written, source: Stored) -> None:
    if source.doubt is not None:
        names, problem = source.doubt
        way_out = f"Use a class that has them to write it, or to read it first in this transaction; or {_DROP}"
        raise UnknownFieldsError(write.key, tuple(map(str, names)), f"{problem}. {way_out}")


def _check_twins_unchanged(write: Written, part: Part, source: Stored) -> None:
    """Raise if a field changes that may also be stored under another name, where the old value would stay."""
    for name, twin in source.twins.items():
        if part.signature_of(name) != source.part.signature_of(name):
            problem = f"it may be {name!r} in another spelling. Give the field this alias, or {_DROP}"
            raise UnknownFieldsError(write.key, (str(twin),), problem)


def _error(write: Written, records: Iterable[Stored], problem: str) -> UnknownFieldsError:
    names = dict.fromkeys(str(name) for record in records for one in record.walk() for name in one.unknown)
    return UnknownFieldsError(write.key, tuple(names), f"{problem}. {_WAY_OUT}")
