"""Type checks for arguments and options. Each raises a TypeError that names the argument.

Values from the environment, a file or JSON are often strings or lists. Unchecked, they fail later and far from the
call, or misbehave silently: the id "1" is not a member of any group.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import fields
from numbers import Integral, Real
from types import UnionType
from typing import Any, Final

_NO_LIMIT: Final = 2**62


def check_type(name: str, value: object, kind: type | UnionType, expected: str = "") -> None:
    """Raise TypeError unless `value` is a `kind`. `expected` replaces the type's name in the message."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} is {value!r:.60}; expected {expected or getattr(kind, '__name__', kind)}")


def check_is_number(name: str, value: object) -> None:
    """Raise TypeError unless `value` is a number."""
    check_type(name, value, Real, "a number")


def as_int(name: str, value: Any) -> int:
    """Convert a whole number of any type, such as 2.0, to the int that compiled code requires. Raises TypeError."""
    check_type(name, value, Real, "a whole number")
    if value % 1 != 0:
        raise TypeError(f"{name} is {value!r:.60}; expected a whole number")
    return int(value)


def check_id(name: str, value: object) -> None:
    """Raise TypeError unless `value` is an int."""
    check_type(name, value, Integral, "the id of a node as an int")


def check_ids(name: str, ids: object) -> None:
    """Raise TypeError unless `ids` holds only ints. An iterator is not checked."""
    if isinstance(ids, str | bytes | Real) or (
        isinstance(ids, Collection) and not all(isinstance(id, Integral) for id in ids)
    ):
        raise TypeError(f"{name} is {ids!r:.60}; expected a list of the ids of nodes, as ints")


def check_by_id(name: str, values: object) -> None:
    """Raise TypeError unless `values` is a mapping with int keys."""
    if not (isinstance(values, Mapping) and all(isinstance(id, Integral) for id in values)):
        raise TypeError(f"{name} is {values!r:.60}; expected a dict by the ids of nodes, as ints")


def convert_to_declared_types(options: Any) -> None:
    """Convert a frozen dataclass's numbers and flags to their declared types, which compiled code requires.

    Users often write a limit as `4e6` or `math.inf`, and True as 1.
    """
    for field in fields(options):
        value = getattr(options, field.name)
        if field.type == "bool":
            value = bool(value)
        elif field.type == "float" and not isinstance(value, int | float):
            value = float(value)
        elif field.type == "int" and (isinstance(value, bool) or not isinstance(value, int)):
            if math.isnan(value):
                raise ValueError(f"{field.name} is {value}; expected a number")
            value = math.ceil(max(-_NO_LIMIT, min(value, _NO_LIMIT)))
        object.__setattr__(options, field.name, value)
