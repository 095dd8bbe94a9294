"""Checks of the types of arguments and options. Each raises a TypeError that names the argument.

Values from the environment, a file or JSON are often text, or lists. Unchecked, they fail later and far from the call,
or pass for another value: the id "1" is no member of any group.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from numbers import Integral, Real


def check_type(name: str, value: object, kind: type, expected: str = "") -> None:
    """Raise TypeError unless `value` is of that `kind`; `expected` describes it if its name does not."""
    if not isinstance(value, kind):
        raise TypeError(f"{name} is {value!r:.60}; expected {expected or kind.__name__}")


def check_is_number(name: str, value: object) -> None:
    """Raise TypeError unless `value` is a number."""
    check_type(name, value, Real, "a number")


def check_id(name: str, value: object) -> None:
    """Raise TypeError unless `value` is an int."""
    check_type(name, value, Integral, "the id of a node as an int")


def check_ids(name: str, ids: object) -> None:
    """Raise TypeError unless `ids` holds ints. An iterator is not looked into."""
    if isinstance(ids, str | bytes | Real) or (
        isinstance(ids, Collection) and not all(isinstance(id, Integral) for id in ids)
    ):
        raise TypeError(f"{name} is {ids!r:.60}; expected a list of the ids of nodes, as ints")


def check_by_id(name: str, values: object) -> None:
    """Raise TypeError unless `values` maps ints to something."""
    if not (isinstance(values, Mapping) and all(isinstance(id, Integral) for id in values)):
        raise TypeError(f"{name} is {values!r:.60}; expected a dict by the ids of nodes, as ints")
