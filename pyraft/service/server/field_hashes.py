"""Hashes each field of a state apart, so that two programs can be compared on the fields that both have.

Unlike a digest, this covers a value that equals its default, and tells the fields of a named tuple and the members of
an enum by their names. The hashes are stored, so give a hash another name if you change how it is computed.
"""

from __future__ import annotations

import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from hashlib import blake2b
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final

from msgspec import Struct
from msgspec.msgpack import encode

from pyraft.service.encoding.fingerprint import with_whole_numbers
from pyraft.service.records.field_names import fields_of

_COLUMNS: Final = 500
_VALUES: Final = 2048
_LENGTH: Final = 256
"""The outermost `_COLUMNS` columns are hashed, of each the last `_VALUES` values, and of a string the last `_LENGTH`
characters. That bounds the time of a start or a stop, even for a cyclic state. It can only hide a change.
"""
_HASHES: Final = 5000
"""No further column is begun beyond this number of hashes, which only enums reach: each member has one."""

_KINDS: Final = {dict: (dict,), list: (list, tuple), set: (set, frozenset), bytes: (bytes, bytearray)}

_Column = tuple[str, list[Any]]
"""A path, such as `.orders[].cents`, and the values there."""


def field_hashes(state: object) -> dict[str, str]:
    """Return hashes by a name that begins with the path."""
    hashes: dict[str, str] = {}
    columns: deque[_Column] = deque([("", [state])])
    for _ in range(_COLUMNS):
        if not columns or len(hashes) > _HASHES:
            break
        with suppress(Exception):  # A value that cannot be encoded hides only its column. The next snapshot reports it.
            for name, value in _describe(*columns.popleft(), inner=columns):
                hashes[name] = blake2b(encode(value, enc_hook=lambda _: None), digest_size=8).hexdigest()
    return hashes


def changed_paths(before: dict[str, str], now: dict[str, str]) -> list[str]:
    """Return the paths of the hashes that both have, and that differ."""
    names = (name for name, value in before.items() if now.get(name, value) != value)
    return list(dict.fromkeys(re.sub(r"#\d+| .*", "", name) for name in names))


def _describe(path: str, values: list[Any], inner: deque[_Column]) -> Iterator[tuple[str, object]]:
    """Yield what to hash of one column, by name, and append the columns within it to `inner`."""
    values, kinds = with_whole_numbers(values)
    classes = set(kinds)
    kind_by_class = {cls: _kind_of(cls, classes) for cls in classes}
    kinds = [kind_by_class[cls] for cls in kinds]
    numbers = {kind: number for number, kind in enumerate(dict.fromkeys(kinds))}
    # Without the second list, a record or a container that has become None would share no other name with before.
    is_plain = [fields_of(kind) is None and kind not in (dict, list, set) for kind in numbers]
    yield f"{path} kinds", (list(map(numbers.get, kinds)), is_plain)
    for kind, number in numbers.items():
        some = [one for one, its in zip(values, kinds, strict=True) if its is kind]
        place = f"{path}#{number}"
        if (tag := _tag_of(kind)) is not None:
            yield f"{place} tag", tag
        if (fields := fields_of(kind)) is not None:
            inner.extend((f"{place}.{one.names[0]}", list(map(attrgetter(one.attribute), some))) for one in fields)
        elif kind in (dict, list, set):
            yield f"{place} lengths", list(map(len, some))
            if kind is dict:
                inner.extend([(f"{place}.keys()", _last(some)), (f"{place}[]", _last(map(dict.values, some)))])
            elif kind is list:  # the order of a set differs between processes
                inner.append((f"{place}[]", _last(some)))
        else:
            yield f"{place} values", [one[-_LENGTH:] for one in some] if kind in (str, bytes) else some
            if issubclass(kind, Enum):
                positions = defaultdict(list)
                for position, member in enumerate(some):
                    positions[member].append(position)
                yield from ((f"{place} is {name}", positions[member]) for name, member in kind.__members__.items())


def _kind_of(cls: type, classes: set[type]) -> type:
    """Return the class under which `cls` is hashed in a column of `classes`, and that a snapshot may turn it into."""
    if _tag_of(cls) is None:
        cls = next(base for base in reversed(cls.__mro__) if base in classes)
    if fields_of(cls) is not None or issubclass(cls, Enum):
        return cls
    return next((kind for kind, similar in _KINDS.items() if issubclass(cls, similar)), cls)


def _tag_of(cls: type) -> object:
    return cls.__struct_config__.tag if issubclass(cls, Struct) else None


def _last(containers: Iterable[Any]) -> list[Any]:
    """Return the last items of the containers, from the end. Recent commands have most likely written those."""
    return list(islice(chain.from_iterable(map(reversed, reversed(list(containers)))), _VALUES))
