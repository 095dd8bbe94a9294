"""Copies and compares the state of a program, without the program's own snapshot code."""

from __future__ import annotations

import reprlib
from collections import deque
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from pathlib import PurePath
from random import Random
from types import MemberDescriptorType, ModuleType
from typing import Any, Final
from uuid import UUID

from sortedcontainers import SortedDict, SortedList, SortedSet

_PLAIN: Final = frozenset({int, str, bytes, bool, type(None)})
_PLAIN_COLLECTIONS: Final = frozenset({dict, list, tuple, set, frozenset, deque, SortedDict, SortedList, SortedSet})
_MUTABLE: Final = (dict, list, set, deque)
_SEQUENCES: Final = (list, tuple, deque, SortedList)
_COPIED_AS_TEXT: Final = (date, time, timedelta, Decimal, UUID, PurePath)
_RUNTIME_MODULES: Final = frozenset({"asyncio", "logging", "threading", "concurrent"})
"""Objects from these modules are not copied: they are process-local, and they reference the whole interpreter."""

_SHORT: Final = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = 80


class _Attributes(dict[str, Any]):
    """The frozen copy of an object: its attributes by name."""


@dataclass(frozen=True, slots=True)
class _Collection:
    """The frozen copy of a collection that also has attributes. They may be state, or only serve to keep the items."""

    type_name: str = field(compare=False)
    items: Any
    attributes: _Attributes


def short(value: object) -> str:
    """Return a `repr` that fits into a sentence."""
    return _SHORT.repr(value)


def freeze(state: object, on_skip: Callable[[type], None], mutables_by_id: dict[int, object] | None = None) -> Any:
    """Return a deep copy that is equal to the copy of any state with the same contents.

    Lists and tuples are alike, because a decoder may return either. The order of a dictionary does not count. `on_skip`
    gets the type of each object that cannot be copied, such as a connection. `mutables_by_id` is filled with the
    mutable collections in the state, by their `id`.
    """
    return _Copier(on_skip, {} if mutables_by_id is None else mutables_by_id, set()).copy(state)


@dataclass(frozen=True, slots=True)
class _Copier:
    on_skip: Callable[[type], None]
    mutables_by_id: dict[int, object]
    ancestors: set[int]
    enters_objects: bool = True

    def copy(self, value: Any) -> Any:
        if type(value) in _PLAIN or isinstance(value, Enum):
            return value
        if isinstance(value, float):
            return value if value == value else "nan"  # noqa: PLR0124
        if id(value) in self.ancestors:
            return "(a cycle)"
        self.ancestors.add(id(value))
        try:
            items = self._copy_items(value)
            return self._copy_object(value) if items is None else self._add_attributes(value, items)
        finally:
            self.ancestors.remove(id(value))

    def _copy_key(self, key: Any) -> Any:
        frozen = without_attributes(self.copy(key))
        try:
            hash(frozen)
        except TypeError:
            return _text_of(frozen)
        return frozen

    def _copy_items(self, value: Any) -> Any:
        """Return the copy of a collection's items, or None if `value` is not a collection."""
        if isinstance(value, _MUTABLE):
            self.mutables_by_id[id(value)] = value
        if type(value) is dict or isinstance(value, Mapping):  # The first test is much faster.
            if _PLAIN.issuperset(map(type, value)) and _PLAIN.issuperset(map(type, value.values())):
                return dict(value)
            return {self._copy_key(key): self.copy(item) for key, item in value.items()}
        if isinstance(value, _SEQUENCES):
            return tuple(value if _PLAIN.issuperset(map(type, value)) else map(self.copy, value))
        if isinstance(value, Set):
            return frozenset(value if _PLAIN.issuperset(map(type, value)) else map(self._copy_key, value))
        return None

    def _add_attributes(self, collection: Any, items: Any) -> Any:
        kind = type(collection)
        if kind in _PLAIN_COLLECTIONS:
            return items
        if not (names := _attribute_names(collection)):
            return items
        # An attribute may refer to the collection's owner, and so to the whole node.
        shallow = _Copier(lambda _: None, {}, self.ancestors, enters_objects=False)
        return _Collection(kind.__name__, items, shallow._copy_attributes(collection, names))

    def _copy_attributes(self, value: Any, names: list[str]) -> _Attributes:
        return _Attributes({name: self.copy(getattr(value, name, None)) for name in names})

    def _copy_object(self, value: Any) -> Any:
        if isinstance(value, bytes | bytearray | memoryview):
            return bytes(value)
        if isinstance(value, Random):
            return value.getstate()
        if isinstance(value, int | str):
            return value
        if isinstance(value, _COPIED_AS_TEXT):
            return f"{type(value).__name__} {value}"
        if callable(value) and hasattr(value, "__qualname__"):  # a function or a class
            return value.__qualname__
        is_runtime = isinstance(value, ModuleType) or type(value).__module__.partition(".")[0] in _RUNTIME_MODULES
        if self.enters_objects and not is_runtime:
            if names := _attribute_names(value):
                return self._copy_attributes(value, names)
            with suppress(Exception):  # Each library has its own error for what cannot be pickled.
                return self.copy(value.__reduce_ex__(2)[1:3])  # Copy an array, for example, by its pickle state.
        self.on_skip(type(value))
        return None


def _text_of(frozen: Any) -> str:
    """Return a `repr` that depends on the order of neither a set nor a dictionary."""
    if isinstance(frozen, dict):
        return "{" + ", ".join(sorted(f"{_text_of(key)}: {_text_of(item)}" for key, item in frozen.items())) + "}"
    if isinstance(frozen, frozenset):
        return "{" + ", ".join(sorted(map(_text_of, frozen))) + "}"
    return f"({', '.join(map(_text_of, frozen))})" if isinstance(frozen, tuple) else repr(frozen)


def _attribute_names(value: object) -> list[str]:
    kind: Any = type(value)
    return [*getattr(value, "__dict__", ()), *_slot_names(kind)]


@lru_cache(maxsize=256)
def _slot_names(kind: Any) -> list[str]:
    # A class has a descriptor for each slot, under the slot's mangled name.
    members = (member for cls in kind.__mro__ if "__slots__" in vars(cls) for member in vars(cls).items())
    return [name for name, member in members if type(member) is MemberDescriptorType and not name.startswith("__")]


def without_attributes(frozen: Any) -> Any:
    """Return a frozen state in which each collection has only its items."""
    if isinstance(frozen, _Collection):
        return without_attributes(frozen.items)
    if isinstance(frozen, dict):
        return type(frozen)({key: without_attributes(item) for key, item in frozen.items()})
    return tuple(map(without_attributes, frozen)) if isinstance(frozen, tuple) else frozen


def differing_attribute(one: Any, other: Any) -> str:
    """Return `Type.name` of an attribute in which two frozen states with equal items differ."""
    collections = [side for side in (one, other) if isinstance(side, _Collection)]
    if not collections:
        keys = one if isinstance(one, dict) else range(len(one))
        return next(differing_attribute(one[key], other[key]) for key in keys if one[key] != other[key])
    here, there = (side.attributes if isinstance(side, _Collection) else {} for side in (one, other))
    for name in here | there:
        if name not in here or name not in there or here[name] != there[name]:
            return f"{collections[0].type_name}.{name}"
    return differing_attribute(one.items, other.items)


def first_difference(one: Any, other: Any, path: str = "state") -> tuple[str, str, str]:
    """Return the path to the first place where two frozen states differ, and what each state has there."""
    if isinstance(one, dict) and isinstance(other, dict):
        for key in one | other:
            below = f"{path}.{key}" if isinstance(one, _Attributes) else f"{path}[{short(key)}]"
            if key not in one or key not in other:
                here, there = (short(side[key]) if key in side else "missing" for side in (one, other))
                return below, here, there
            if one[key] != other[key]:
                return first_difference(one[key], other[key], below)
    if isinstance(one, tuple | frozenset) and type(one) is type(other) and len(one) != len(other):
        return f"len({path})", str(len(one)), str(len(other))
    if isinstance(one, tuple) and isinstance(other, tuple):
        at = next(at for at in range(len(one)) if one[at] != other[at])
        return first_difference(one[at], other[at], f"{path}[{at}]")
    if isinstance(one, frozenset) and isinstance(other, frozenset):
        return f"an item of {path}", min(map(short, one - other)), min(map(short, other - one))
    return path, short(one), short(other)
