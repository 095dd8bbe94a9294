"""Copies and compares the state of a program, without the program's own snapshot code."""

from __future__ import annotations

import reprlib
from collections import deque
from collections.abc import Callable, Mapping, Set
from enum import Enum
from random import Random
from types import ModuleType
from typing import Any, Final

_PLAIN: Final = frozenset({int, str, bytes, bool, type(None)})
_RUNTIME_MODULES: Final = frozenset({"asyncio", "logging", "threading", "concurrent"})
"""Objects from these modules are not copied: they are process-local, and they reference the whole interpreter."""

_SHORT: Final = reprlib.Repr()
_SHORT.maxstring = _SHORT.maxother = 80


class _Attributes(dict[str, Any]):
    """The frozen copy of an object: its attributes by name."""


def short(value: object) -> str:
    """Return a `repr` that fits into a sentence."""
    return _SHORT.repr(value)


def freeze(state: object, on_skip: Callable[[type], None]) -> Any:
    """Return a deep copy that is equal to the copy of any state with the same contents.

    Lists and tuples are alike, because a decoder may return either. The order of a dictionary does not count. `on_skip`
    gets the type of each object that cannot be copied, such as a connection.
    """
    ancestors: set[int] = set()

    def copy(value: Any) -> Any:
        if type(value) in _PLAIN or isinstance(value, Enum):
            return value
        if isinstance(value, float):
            return value if value == value else "nan"  # noqa: PLR0124
        if id(value) in ancestors:
            return "(a cycle)"
        ancestors.add(id(value))
        try:
            return copy_parts(value)
        finally:
            ancestors.remove(id(value))

    def copy_key(key: Any) -> Any:
        frozen = copy(key)
        try:
            hash(frozen)
        except TypeError:
            return repr(frozen)
        return frozen

    def copy_parts(value: Any) -> Any:
        if isinstance(value, Mapping):
            if _PLAIN.issuperset(map(type, value)) and _PLAIN.issuperset(map(type, value.values())):
                return dict(value)
            return {copy_key(key): copy(item) for key, item in value.items()}
        if isinstance(value, list | tuple | deque):
            return tuple(value if _PLAIN.issuperset(map(type, value)) else map(copy, value))
        if isinstance(value, Set):
            return frozenset(value if _PLAIN.issuperset(map(type, value)) else map(copy_key, value))
        if isinstance(value, bytes | bytearray | memoryview):
            return bytes(value)
        if isinstance(value, Random):
            return value.getstate()
        if isinstance(value, int | str):
            return value
        if callable(value) and hasattr(value, "__qualname__"):  # a function or a class
            return value.__qualname__
        if not isinstance(value, ModuleType) and type(value).__module__.partition(".")[0] not in _RUNTIME_MODULES:
            if names := _attribute_names(value):
                return _Attributes({name: copy(getattr(value, name, None)) for name in names})
            try:
                return copy(value.__reduce_ex__(2)[1:3])  # Copy a date, Decimal or array by its pickle state.
            except TypeError:
                pass
        on_skip(type(value))
        return None

    return copy(state)


def _attribute_names(value: object) -> list[str]:
    names = list(getattr(value, "__dict__", ()))
    for cls in type(value).__mro__:
        # The class has a descriptor for each slot, under the slot's mangled name.
        names += [name for name, member in vars(cls).items() if "__slots__" in vars(cls) and _is_slot(name, member)]
    return names


def _is_slot(name: str, member: object) -> bool:
    return type(member).__name__ == "member_descriptor" and not name.startswith("__")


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
