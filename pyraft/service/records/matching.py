"""Matches each written record to its source: the stored record whose unknown fields it must keep.

    the written object                        its source
    was read from the store                   the record that it was read from, at any key
    replaces a record at the same position    that record; in a collection, only an unchanged item
    is a copy of a record that was removed    the original; this is a guess, which a strict table refuses
    anything else                             none: the record is new

No model library distinguishes a copy from a new object. But a copy shares decoded objects, such as strings, with its
original, and most of its fields are equal. If the match is ambiguous and unknown fields are at stake, nothing is
written.

Attrs objects are lenient unless their table is strict, since programs rely on that: no source is guessed for them, and
in ambiguous cases they are written without a source.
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
"""A record may be a modified copy of another if at least this fraction of their fields is equal."""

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
    """The stored record that this write overwrites, if any."""
    origin: Stored | None
    """The stored record that the written object was read from, if any."""
    is_after_delete: bool
    """True if the key was deleted first, which drops its unknown fields without an error."""
    is_strict: bool
    lenient: set[Part]
    sources: dict[Part, Stored] = field(default_factory=dict)
    guessed_key: str | None = None
    """Another key whose record was guessed to be the source of this write's unknown fields, if any."""
    dropped: tuple[str, ...] = ()
    """Names of the unknown fields that this write may lose because it is lenient (see `refuse`)."""

    def refuse(self, part: Part, error: UnknownFieldsError) -> None:
        """Raise `error`, or just record its fields in `dropped` if `part` is lenient."""
        if part not in self.lenient:
            raise error
        self.dropped = error.fields


def lenient_parts(part: Part, *, is_lenient: bool) -> set[Part]:
    """Return the attrs objects in `part`, their collections and their contents; with `is_lenient`, all parts."""
    is_lenient = is_lenient or all(is_attrs(one.kind) for one in part.items or [part])
    found = {part} if is_lenient else set()
    for child in part.children():
        if child.fields is not None or child.items is not None:
            found |= lenient_parts(child, is_lenient=is_lenient)
    return found


class Sources:
    """Finds, for each record that a transaction writes, the stored record whose unknown fields it inherits."""

    def __init__(self, changed_keys: Collection[str], origin_of: Callable[[object, str], Stored | None]) -> None:
        """`changed_keys` are the keys written or deleted. `origin_of(object, key)` returns the record it was read
        from.
        """
        self._changed_keys = changed_keys
        self._origin_of = origin_of
        self._by_kind: dict[type, list[Stored]] = {}
        self._by_signature: dict[Hashable, list[Stored]] = {}
        self._by_object: dict[tuple[Hashable, int], list[Stored]] = {}
        """Stored records by (field name, id of the object decoded for that field)."""
        self._own_objects: dict[Stored, list[object]] = {}
        self._written_as_objects: set[Stored] = set()
        self._written_signatures: set[Hashable] = set()
        self._continued: set[Stored] = set()
        self._without_place: deque[tuple[Written, Part]] = deque()

    def add(self, stored: Stored, own_objects: dict[Hashable, object]) -> None:
        """Register a record that the transaction has read, replaced or deleted.

        `own_objects` has the field values that only this record and its copies share, unlike small ints or constants.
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
        # Match the remaining records last: only now is it known which stored records were removed.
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
        """Return the records in `original` whose unknown fields a copy would inherit only by guesswork."""
        inner = [one for one in original.walk()[1:] if one not in self._written_as_objects]
        return [one for one in (original, *inner) if one.unknown]

    def _origin(self, write: Written, part: Part) -> Stored | None:
        origin = write.origin if part is write.root else self._origin_of(write.objects[part], write.key)
        return origin if origin is not None and origin.part.kind is part.kind else None

    def _visit(self, write: Written, part: Part, replaced: Stored | None) -> None:
        """Find the sources of `part`, which overwrites `replaced`, and of everything nested in it."""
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
        """Record `source` for `part` and visit its fields. Unless `is_certain`, nested records are matched anew."""
        if source is not None:
            _check_unambiguous(write, source)
            _check_twins_unchanged(write, part, source)
            write.sources[part] = source
            self._continued.add(source)
        for name, inner in (part.fields or {}).items():
            self._visit(write, inner, source.fields.get(name) if source is not None and is_certain else None)

    def _visit_items(self, write: Written, items: list[Part], replaced: Stored | None) -> None:
        """Match a collection's items. Positions can shift, so only unchanged items are paired with stored ones."""
        unchanged: dict[Hashable, list[Stored]] = {}
        if replaced is not None:
            _check_unambiguous(write, replaced)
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
                    raise _error(write, twins, "equal items differ in these fields, and it is unclear which remains")
                twins.remove(twin)
                counts[item.signature] -= 1
                taken[item] = twin
        for item in items:
            if item.fields is not None and item in taken:
                self._continue(write, item, taken[item])
            else:
                self._visit(write, item, taken.get(item))

    def _is_rewrite(self, write: Written, part: Part, replaced: Stored) -> bool:
        """Return False if `part` seems to derive from a record other than `replaced`; raise if fields are at stake.

        A closer match is ignored if it has the same unknown fields as `replaced` at every depth.
        """
        shared = self._sharing(write, part)
        is_copy = replaced in shared
        if not is_copy and replaced in self._written_as_objects:
            if replaced.unknown:
                raise _error(write, [replaced], "its record has moved, and the new one may be derived from it")
            return False
        likeness = part.likeness(replaced.part)
        # Copies of small ints, or made via JSON, share no objects. So check by equality whether records were swapped.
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
        """Return the removed record that the unmatched `part` was copied from, or None.

        Raises if that is ambiguous and a candidate has unknown fields, unless the written key was deleted first.
        """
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
        """Raise if a seemingly new record may derive from a removed one, whose unknown fields would then be lost."""
        gone = {
            kind: [one for one in records if one.unknown and self._is_gone(one)]
            for kind, records in self._by_kind.items()
        }
        for write, part in new:
            if write.dropped and part in write.lenient:
                continue
            shared = self._sharing(write, part)
            for one in gone.get(part.kind, ()):
                # A copy of a record of small ints shares no objects. All dicts have one class, so compare names too.
                has_no_trace = not self._own_objects[one] and bool(part.names.keys() & one.part.names.keys())
                if has_no_trace or one in shared or part.likeness(one.part) >= _ALIKE:
                    problem = f"a record may be derived from one that was removed from {one.key!r}"
                    write.refuse(part, _error(write, [one], problem))

    def _sharing(self, write: Written, part: Part) -> list[Stored]:
        """Return the stored records that share a field's object with `part`, which suggests a copy."""
        found: dict[Stored, None] = {}
        for name, inner in (part.fields or {}).items():
            for stored in self._by_object.get((name, id(write.objects[inner])), ()):
                if stored.part.kind is part.kind:
                    found[stored] = None
        return list(found)

    def _equal(self, part: Part, *, also_without_trace: bool = False) -> list[Stored]:
        """Return the stored records that equal `part` and whose keys are written or deleted.

        Purely numeric records are skipped: they are often equal by chance, and a copy would share their large numbers.
        `also_without_trace` includes the records that have no objects of their own to share.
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


def _check_unambiguous(write: Written, source: Stored) -> None:
    if source.doubt is not None:
        names, problem = source.doubt
        way_out = f"Use a class that has them to write it, or to read it first in this transaction; or {_DROP}"
        raise UnknownFieldsError(write.key, tuple(map(str, names)), f"{problem}. {way_out}")


def _check_twins_unchanged(write: Written, part: Part, source: Stored) -> None:
    """Raise if a changed field is also stored under another spelling, which would keep the old value."""
    for name, twin in source.twins.items():
        if part.signature_of(name) != source.part.signature_of(name):
            problem = f"it may be {name!r} in another spelling. Give the field this alias, or {_DROP}"
            raise UnknownFieldsError(write.key, (str(twin),), problem)


def _error(write: Written, records: Iterable[Stored], problem: str) -> UnknownFieldsError:
    names = dict.fromkeys(str(name) for record in records for one in record.walk() for name in one.unknown)
    return UnknownFieldsError(write.key, tuple(names), f"{problem}. {_WAY_OUT}")
