"""Hashes each field of a state apart, so that two programs can be compared on the fields that both have.

Unlike a digest, this covers a value that equals its default, and tells the fields of a named tuple and the members of
an enum by their names. The hashes are stored, so give a hash another name if you change how it is computed.
"""

from __future__ import annotations

import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from enum import Enum
from hashlib import blake2b
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final

from msgspec.msgpack import encode

from pyraft.service.encoding.fingerprint import with_whole_numbers
from pyraft.service.records.field_names import fields_of

_COLUMNS: Final = 500
_VALUES: Final = 2048
_LENGTH: Final = 256
"""The outermost `_COLUMNS` columns are hashed, of each the last `_VALUES` values, and of a string the last `_LENGTH`
characters. That bounds the time on the event loop, even for a cyclic state. It can only hide a change.
"""

_Column = tuple[str, list[Any]]
"""A path, such as `.orders[].cents`, and the values there."""


def field_hashes(state: object) -> dict[str, str]:
    """Return hashes by a name that begins with the path. Raises the errors of encoding."""
    hashes = {}
    columns: deque[_Column] = deque([("", [state])])
    for _ in range(_COLUMNS):
        if columns:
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
    numbers = {kind: number for number, kind in enumerate(dict.fromkeys(kinds))}
    yield f"{path} kinds", list(map(numbers.get, kinds))
    for kind, number in numbers.items():
        some: list[Any] = [one for one in values if type(one) is kind]
        place = f"{path}#{number}"
        if (fields := fields_of(kind)) is not None:
            inner.extend((f"{place}.{one.names[0]}", list(map(attrgetter(one.attribute), some))) for one in fields)
        elif issubclass(kind, dict | list | tuple | set | frozenset):
            yield f"{place} lengths", list(map(len, some))
            if issubclass(kind, dict):
                inner.extend([(f"{place}.keys()", _last(some)), (f"{place}[]", _last(map(dict.values, some)))])
            elif issubclass(kind, list | tuple):  # the order of a set differs between processes
                inner.append((f"{place}[]", _last(some)))
        else:
            yield f"{place} values", [one[-_LENGTH:] for one in some] if issubclass(kind, str | bytes) else some
            if issubclass(kind, Enum):
                positions = defaultdict(list)
                for position, member in enumerate(some):
                    positions[member].append(position)
                yield from ((f"{place} is {name}", positions[member]) for name, member in kind.__members__.items())


def _last(containers: Iterable[Any]) -> list[Any]:
    """Return the last items of the containers, from the end. Recent commands have most likely written those."""
    return list(islice(chain.from_iterable(map(reversed, reversed(list(containers)))), _VALUES))
