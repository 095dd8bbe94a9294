"""The names under which the fields of a record class may be stored."""

from __future__ import annotations

import dataclasses
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec


class Field(NamedTuple):
    """`names`: all that may stand for the attribute in a stored value. A reader prefers the earlier ones."""

    attribute: str
    names: tuple[str, ...]


@lru_cache(maxsize=1024)
def fields_of(kind: Any) -> tuple[Field, ...] | None:
    """Return the fields of a struct, a dataclass, a pydantic model or a named tuple; None for any other class."""
    if issubclass(kind, msgspec.Struct):
        pairs = zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True)
        return tuple(Field(attribute, (name,)) for attribute, name in pairs)
    is_model = hasattr(kind, "__pydantic_fields_set__")
    if declared := kind.model_fields if is_model else getattr(kind, "__pydantic_fields__", None):
        return tuple(Field(attribute, _pydantic_names(attribute, info)) for attribute, info in declared.items())
    if dataclasses.is_dataclass(kind):
        return tuple(Field(field.name, (field.name,)) for field in dataclasses.fields(kind))
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return tuple(Field(attribute, (attribute,)) for attribute in kind._fields)
    return () if is_model else None


def _pydantic_names(attribute: str, info: Any) -> tuple[str, ...]:
    read = getattr(info.validation_alias, "choices", [info.validation_alias])
    names = [*read, info.alias, attribute, info.serialization_alias]
    return tuple(dict.fromkeys(name for name in names if isinstance(name, str)))


def spelling(name: object) -> str:
    """Return what `seats_left`, `seatsLeft` and `Seats-Left` have in common."""
    return str(name).replace("_", "").replace("-", "").lower()


def renames_fields(kind: Any) -> bool:
    """Return True if an alias of the class is another word than its attribute, not just another spelling."""
    fields = fields_of(kind) or ()
    return any(spelling(name) != spelling(field.attribute) for field in fields for name in field.names)


def has_model_validator(kind: Any) -> bool:
    """Return True if the class has code that may read a field from any stored name."""
    return bool(getattr(getattr(kind, "__pydantic_decorators__", None), "model_validators", None))
