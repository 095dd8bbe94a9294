"""Makes classes with the same integer fields, which are stored by name or by position."""

from collections import namedtuple
from dataclasses import make_dataclass

from msgspec import defstruct


def by_name(names):
    return make_dataclass("Line", [(name, int, 0) for name in names.split()])


def array_like(names):
    return defstruct("Line", [(name, int, 0) for name in names.split()], array_like=True)


def named_tuple(names):
    kind = namedtuple("Line", names, defaults=[0] * len(names.split()))
    kind.__annotations__ = dict.fromkeys(kind._fields, int)
    return kind
