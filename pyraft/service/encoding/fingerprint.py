"""Computes a fingerprint of a value's contents and classes.

Fingerprints show whether snapshots, arguments and results decode unchanged, and they make up the state's digest.

It tells apart what `==` does not: a Counter and a dict, a subclass and its base. It takes as equal what no command can
tell apart by comparing: whole numbers of any type, and one moment in two time zones.

The walk takes a column of values at a time, such as the field `price` of all orders, so its loops run in C.
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from itertools import chain, islice, repeat
from operator import methodcaller
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec.msgpack import Ext, encode

from pyraft.service.encoding.value_types import NOT_ENCODED, default_of, records_in

PLAIN: Final = frozenset((type(None), bool, int, float, str, bytes))
"""Values of exactly these types cannot lose anything."""

_COMPARED: Final = PLAIN | {Decimal, date, datetime, time, timedelta, UUID}
_IMMUTABLE: Final = (int, float, str, bytes, Decimal, Enum)
_ENCODED: Final = (date, time, timedelta, UUID, bytearray, memoryview, Ext, msgspec.Raw)
_GROUPS: Final[dict[type, tuple[type, ...]]] = {list: (list, tuple, deque), dict: (dict,), set: (set, frozenset)}

_CLASSES: Final = 4096
_WINDOW: Final = 512
_WINDOW_COLUMNS: Final = 200
_WINDOW_LENGTH: Final = 2048
"""For each field of a state, a digest covers so many values of so many columns, and so much of each text or bytes."""
_LOOSE_DEPTH: Final = 8
_LOOSE_LENGTH: Final = 32
"""Attributes that are no fields may refer to anything. They are followed to this depth and mean length."""


class _NaN:
    """Stands for a number that is not equal to itself."""


class _Absent:
    """Stands for an attribute that an object lacks."""


_NAN: Final = _NaN()
_ABSENT: Final = _Absent()
_NOTHING: Final = (_Absent, type(None))


class Fingerprint(NamedTuple):
    """A column of values. It shares nothing with them that can change."""

    kinds: list[Any]
    """The class of each value; only one if they have the same."""
    contents: list[tuple[Any, Any]]
    """By class, or by `list` and `dict` for all like them: the values, or columns by their steps of a path.
    The step "" has lengths; that of an attribute which is no field is in a tuple.
    """


class Difference(NamedTuple):
    """At `path`, a value of the class `was` has become one of the class `becomes`; of the same: another value."""

    path: str
    was: type
    becomes: type
    is_field: bool = True

    @property
    def is_overwritten(self) -> bool:
        """True if it is another value, and not the same one converted to another type."""
        return self.was is self.becomes or self.was in _NOTHING or self.becomes in _NOTHING

    @property
    def is_subclass(self) -> bool:
        """True if a record has become one of its base class."""
        return not self.is_overwritten and fields_of(self.becomes) is not None and issubclass(self.was, self.becomes)

    def __str__(self) -> str:
        if self.becomes is _Absent:
            return f"{self.path} does not come back (make it a field, or a functools.cached_property)"
        if self.is_overwritten:
            return f"{self.path} comes back with another value (loading sets it, or its annotation cannot hold it)"
        was = "is a whole number" if self.was is int else f"has the type {self.was.__name__.removeprefix('_')}"
        becomes = self.becomes.__name__.removeprefix("_")
        way_out = f"let a field of {becomes} say what it is" if self.is_subclass else "annotate its type, or convert it"
        return f"{self.path} {was}, and comes back as {becomes} ({way_out})"


def fingerprint(value: object, *, may_have_cycles: bool = False) -> Fingerprint:
    """Return that of all of a value. One that has been encoded has no cycles in its fields."""
    return _Walk().column([value], 0, () if may_have_cycles else None)


def differences(before: Fingerprint, after: Fingerprint, path: str, is_field: bool = True) -> Iterator[Difference]:
    """Yield where two fingerprints differ; `path` names their value."""
    if before == after:
        return
    count = max(len(before.kinds), len(after.kinds))
    pairs = zip(*(one.kinds * count if len(one.kinds) == 1 else one.kinds for one in (before, after)), strict=False)
    changed = [pair for pair in dict.fromkeys(pairs) if pair[0] is not pair[1]]
    yield from (Difference(path, was, becomes, is_field) for was, becomes in changed)
    if any(_group(was) is not _group(becomes) for was, becomes in changed):
        return
    for (kind, was), (_, now) in zip(before.contents, after.contents, strict=False):
        if was == now:
            continue
        if not isinstance(was, dict) or was.get("") != now.get(""):
            yield Difference(path, kind, kind, is_field)
            continue
        absent = Fingerprint([_Absent], [])
        for step in filter(None, was | now):
            name, is_within = (step, is_field) if isinstance(step, str) else (step[0], False)
            yield from differences(was.get(step, absent), now.get(step, absent), path + name, is_within)


def is_surely_same(one: Any, other: Any) -> bool:
    """Return True if two values would have the same fingerprint; False if they may not. For the few values of a call
    this is many times quicker than making columns.
    """
    kind: Any = type(one)
    if kind is not type(other):
        return False
    if kind in _COMPARED or isinstance(one, Enum):
        return (kind is not Decimal or one.is_finite()) and bool(one == other)
    if kind is dict:
        one, other = [*one, *one.values()], [*other, *other.values()]
    elif not isinstance(one, list | tuple):
        names, slots = fields_of(kind), _slots_of(kind)  # type: ignore[arg-type]
        if names is None or slots or not {*getattr(one, "__dict__", ())}.issubset(names):
            return False
        one, other = ([getattr(value, name, _ABSENT) for name in names] for value in (one, other))
    return len(one) == len(other) and all(map(is_surely_same, one, other))


def not_encoded(named: Iterable[tuple[str, object]]) -> list[str]:
    """Return the names of the values that cannot be encoded at all; msgspec's error does not say."""
    names = []
    for name, value in named:
        try:
            encode(value)
        except NOT_ENCODED:
            names.append(name)
    return names


class _Walk:
    """Makes fingerprints. `above`: None within encoded fields; elsewhere the classes on the way, to end cycles,
    with `_Absent` where it has left the fields.
    """

    def column(self, values: list[Any], turn: int, above: tuple[type, ...] | None) -> Fingerprint:
        """Return the fingerprint of some values. `turn` is for `_Window`."""
        values, kinds = _with_whole_numbers(values)
        if len(set(kinds)) == 1:
            kinds, groups = kinds[:1], {_group(kinds[0]): values}
        else:
            groups = {}
            into = {kind: groups.setdefault(_group(kind), []) for kind in dict.fromkeys(kinds)}
            for kind, value in zip(kinds, values, strict=True):
                into[kind].append(value)
        contents = [(kind, self._contents(kind, some, turn, above)) for kind, some in groups.items()]
        return self._finish(kinds, contents)

    def _finish(self, kinds: list[type], contents: list[tuple[type, Any]]) -> Fingerprint:
        return Fingerprint(kinds, contents)

    def _contents(self, kind: type, values: list[Any], turn: int, above: tuple[type, ...] | None) -> Any:
        names = fields_of(kind)
        if issubclass(kind, _IMMUTABLE):
            return values
        if issubclass(kind, _ENCODED):
            return encode(values)
        if kind is set:
            return list(map(frozenset, values))
        if kind in (list, dict):
            return self._containers(kind, values, turn, above)
        if names is None or (above is not None and kind in above):
            return None
        return self._records(kind, names, values, turn, above)

    def _containers(self, kind: type, values: list[Any], turn: int, above: tuple[type, ...] | None) -> dict[str, Any]:
        lengths = list(map(len, values))
        found: dict[str, Any] = {"": lengths}
        total = sum(lengths)
        if above is not None:
            is_large = _Absent in above and len(values) > 1 and total > _LOOSE_LENGTH * len(values)
            if is_large or len(above) > _LOOSE_DEPTH:
                return found
            above = (*above, kind)
        steps = {"[]": values} if kind is list else {".keys()": values, "[]": [*map(methodcaller("values"), values)]}
        for step, sources in steps.items() if total else ():
            found[step] = self._items(chain.from_iterable(sources), total, turn, above)
        return found

    def _items(self, items: Iterable[Any], total: int, turn: int, above: tuple[type, ...] | None) -> Any:
        return self.column(list(items), turn, above)

    def _records(
        self, kind: type, names: Sequence[str], values: list[Any], turn: int, above: tuple[type, ...] | None
    ) -> dict[Any, Any]:
        within = None if above is None else (*above, kind)
        found: dict[Any, Any] = {f".{name}": self.column(_attributes(values, name), turn, within) for name in names}
        if _Absent not in (above or ()):
            for name in _other_attributes(kind, names, values):
                found[f".{name}",] = self.column(_attributes(values, name), turn, (*(above or ()), kind, _Absent))
        return found


class Digester:
    """Makes the bytes that members compare of a value with this annotation.

    They name no class that the annotations have, and leave out fields that have their default. So neither a renamed
    class nor a new field makes two programs differ. What they are for a state is a stored format, of level 2.
    """

    def __init__(self, annotation: Any) -> None:
        self._fields = {
            kind: sorted((field.encode_name, field.name, default_of(field)) for field in record.fields)
            for kind, record in records_in(annotation).items()
        }

    def digest(self, state: object, turn: int | None) -> tuple[bytes, bool]:
        """Return the bytes, and whether they cover only a window, which moves on with `turn`. None: all of it."""
        walk = _Window(self._fields, turn is None)
        return encode(walk.column([state], turn or 0, None)), walk.is_partial


class _Window(_Walk):
    """A walk for a digest. Unless it `is_whole`, its work has a limit, whatever the size and shape of the state."""

    def __init__(self, fields: dict[type, list[tuple[str, str, object]]], is_whole: bool) -> None:
        self.is_partial = False
        self._fields = fields
        self._is_whole = is_whole
        self._columns: int | None = None
        """Those that are left for this field of the state; None above its fields."""

    def _finish(self, kinds: list[type], contents: list[tuple[type, Any]]) -> Fingerprint:
        names = {kind: self._name(kind) for kind in set(kinds)}
        return Fingerprint([names[kind] for kind in kinds], [("", inner) for _, inner in contents])

    def _name(self, kind: type) -> str:
        if kind in self._fields:
            return str(getattr(getattr(kind, "__struct_config__", None), "tag", None) or "")
        return "enum" if issubclass(kind, Enum) else "tuple" if issubclass(kind, tuple) else kind.__name__

    def _contents(self, kind: type, values: list[Any], turn: int, above: tuple[type, ...] | None) -> Any:
        if kind is set:  # its order differs between processes
            return list(map(len, values))
        if self._columns is not None and not self._is_whole:
            self._columns -= 1
            if self._columns < 0:
                self.is_partial = True
                return None
            if kind in (str, bytes, bytearray) and sum(map(len, values)) > _WINDOW * _WINDOW_LENGTH:
                self.is_partial = True
                starts = [_start(len(one), _WINDOW_LENGTH, turn)[0] for one in values]
                return [(len(one), one[at : at + _WINDOW_LENGTH]) for one, at in zip(values, starts, strict=True)]
        return super()._contents(kind, values, turn, above)

    def _items(self, items: Iterable[Any], total: int, turn: int, above: tuple[type, ...] | None) -> Any:
        if total > _WINDOW and not self._is_whole:
            self.is_partial = True
            start, turn = _start(total, _WINDOW, turn)
            items = islice(items, start, start + _WINDOW)
        return self.column(list(items), turn, above)

    def _records(
        self, kind: type, names: Sequence[str], values: list[Any], turn: int, above: tuple[type, ...] | None
    ) -> dict[str, Any]:
        found, is_state = {}, self._columns is None
        for key, name, default in self._fields.get(kind) or [(name, name, msgspec.NODEFAULT) for name in names]:
            if not _are_all(column := _attributes(values, name), default):
                self._columns = _WINDOW_COLUMNS if is_state else self._columns
                found[key] = self.column(column, turn, above)
        return found


def _start(total: int, size: int, turn: int) -> tuple[int, int]:
    """Return where the window of a turn begins, and the turn for what is within it: how often it was there before."""
    rounds, window = divmod(turn, max(1, -(-total // size)))
    return window * size, rounds


def _are_all(values: list[Any], default: object) -> bool:
    """Return True if all values are like the default of their field."""
    if default is msgspec.NODEFAULT:
        return False
    (*values, default), kinds = _with_whole_numbers([*values, default])
    if len(set(kinds)) > 1:
        return False
    if (names := fields_of(kinds[0])) is None:
        return values.count(default) == len(values)
    return all(_are_all(_attributes(values, name), getattr(default, name, _ABSENT)) for name in names)


def _with_whole_numbers(values: list[Any]) -> tuple[list[Any], list[type]]:
    """Return the values and their classes. A 3 in a field for floats is 3.0 on a node that has loaded a snapshot."""
    kinds = list(map(type, values))
    if {float, Decimal}.isdisjoint(kinds):
        return values, kinds
    values = list(map(_whole, values))
    return values, list(map(type, values))


def _whole(value: Any) -> Any:
    if type(value) is float:
        is_whole = value.is_integer()
        if not is_whole:
            return value if value == value else _NAN  # noqa: PLR0124
    elif type(value) is Decimal:
        if value.is_nan():
            return _NAN
        is_whole = value == value.to_integral_value()
    else:
        return value
    return int(value) if is_whole and -(2**63) <= value < 2**64 else value


@lru_cache(_CLASSES)
def _group(kind: type) -> type:
    """Return the class whose values those of `kind` are walked with."""
    if kind in PLAIN or issubclass(kind, Enum):
        return kind
    return next((group for group, kinds in _GROUPS.items() if issubclass(kind, kinds)), kind)


@lru_cache(_CLASSES)
def fields_of(kind: type) -> Sequence[str] | None:
    """Return the names of the fields of a struct, a dataclass or a class of attrs; None for any other."""
    if issubclass(kind, msgspec.Struct):
        return kind.__struct_fields__
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    attributes = getattr(kind, "__attrs_attrs__", None)
    return None if attributes is None else [one.name for one in attributes]


@lru_cache(_CLASSES)
def _slots_of(kind: type) -> frozenset[str]:
    """Return the slots of a record that are no fields. Those of attrs are caches."""
    names: set[str] = set()
    for base in () if issubclass(kind, msgspec.Struct) else kind.__mro__:
        if "__attrs_attrs__" not in vars(base):
            slots = vars(base).get("__slots__", ())
            names.update([slots] if isinstance(slots, str) else slots)
    return frozenset(names.difference(fields_of(kind) or (), ("__dict__", "__weakref__")))


def _other_attributes(kind: type, fields: Sequence[str], values: list[Any]) -> list[str]:
    """Return the attributes that some values have beside their fields. A cached property is made again when needed."""
    names = _slots_of(kind).union(*map(vars, values) if hasattr(values[0], "__dict__") else ())
    own = (name for name in names.difference(fields) if not name.startswith(("__", "_attrs_")))
    return sorted(name for name in own if not isinstance(getattr(kind, name, None), cached_property))


def _attributes(values: list[Any], name: str) -> list[Any]:
    return list(map(getattr, values, repeat(name), repeat(_ABSENT)))
