"""The names under which the fields of a record class may be stored."""

from __future__ import annotations

import dataclasses
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec


class Field(NamedTuple):
    """One attribute of a record class."""

    attribute: str
    read_names: tuple[str, ...]
    """The stored names from which the class reads this field, in order of preference."""
    names: tuple[str, ...]
    """`read_names`, plus the name under which the field is written."""
    spellings: frozenset[str]

    @staticmethod
    def named(attribute: str, *read_names: str, written_name: str | None = None) -> Field:
        """Return a field that is read from `read_names`, or else from the name of its attribute."""
        read_names = tuple(dict.fromkeys(read_names or [attribute]))
        names = tuple(dict.fromkeys([*read_names, written_name or read_names[0]]))
        return Field(attribute, read_names, names, frozenset(map(spelling, [attribute, *names])))


@lru_cache(maxsize=1024)
def fields_of(kind: Any) -> tuple[Field, ...] | None:
    """Return the fields of a struct, a dataclass, an attrs class, a pydantic model or a named tuple; else None."""
    if issubclass(kind, msgspec.Struct):
        pairs = zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True)
        return tuple(Field.named(attribute, name) for attribute, name in pairs)
    is_model = hasattr(kind, "__pydantic_fields_set__")
    if declared := kind.model_fields if is_model else getattr(kind, "__pydantic_fields__", None):
        return tuple(_pydantic_field(attribute, info) for attribute, info in declared.items())
    if dataclasses.is_dataclass(kind):
        return tuple(Field.named(field.name) for field in dataclasses.fields(kind))
    if is_attrs(kind):
        return tuple(Field.named(field.name) for field in kind.__attrs_attrs__)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return tuple(Field.named(attribute) for attribute in kind._fields)
    return () if is_model else None


def _pydantic_field(attribute: str, info: Any) -> Field:
    choices = getattr(info.validation_alias, "choices", [info.validation_alias or info.alias])
    aliases = [name for name in choices if isinstance(name, str)]
    return Field.named(attribute, *aliases, attribute, written_name=info.serialization_alias)


def spelling(name: object) -> str:
    """Normalise a field name, so that `seats_left`, `seatsLeft` and `Seats-Left` are equal."""
    return str(name).replace("_", "").replace("-", "").lower()


def is_attrs(kind: Any) -> bool:
    """Return True for an attrs class."""
    return hasattr(kind, "__attrs_attrs__")


def has_model_validator(kind: Any) -> bool:
    """Return True if the class has a pydantic model validator, which may read a field from any stored name."""
    return bool(getattr(getattr(kind, "__pydantic_decorators__", None), "model_validators", None))


def ignores_unknown(kind: Any) -> bool:
    """Return False if the class forbids unknown fields, or makes them a part of its value."""
    if issubclass(kind, msgspec.Struct):
        return not kind.__struct_config__.forbid_unknown_fields
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", None)
    return not isinstance(config, dict) or config.get("extra") in (None, "ignore")
