"""Reads a field that another version of the model stored under an alias, such as `seatsLeft` for `seats_left`."""

from __future__ import annotations

import typing
from collections.abc import Iterator, Mapping
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Union

from pyraft.service.records.field_names import Field, fields_of, spelling


def respelled(plain: Any, annotations: list[Any], removed: frozenset[str] = frozenset()) -> Any:
    """Return decoded MessagePack with its record fields renamed to the names that the classes in `annotations` read.

    Dict keys are data, and stay unchanged. Unknown fields whose normalised name is in `removed` are dropped.
    """
    if type(plain) not in (list, dict):
        return plain
    members = [member for annotation in annotations for member in _members(annotation)]
    kinds = [kind for member in members if isinstance(kind := typing.get_origin(member) or member, type)]
    arguments = [argument for member in members for argument in typing.get_args(member)]
    fields = [(field, hint) for kind in kinds for field, hint in _fields_with_hints(kind)]
    if type(plain) is list:
        inner = arguments + [hint for _, hint in fields]
        return [respelled(item, inner, removed) for item in plain]
    may_be_data = any(issubclass(kind, Mapping) and not hasattr(kind, "__required_keys__") for kind in kinds)
    may_be_data = may_be_data or (bool(removed) and Any in members)
    result = {}
    for name, value in plain.items():
        new_name = name if may_be_data else _name_to_read(name, plain, [field for field, _ in fields])
        hints = [hint for field, hint in fields if new_name in field.names]
        if fields and not hints and not may_be_data and spelling(name) in removed:
            continue
        result[new_name] = respelled(value, hints + arguments, removed)
    return result


def has_field(kind: Any, name: str) -> bool:
    """Return True if the record class reads or writes a field under this name."""
    return any(name in field.names for field, _ in _fields_with_hints(kind))


def _name_to_read(name: Any, plain: dict[Any, Any], fields: list[Field]) -> Any:
    if any(name in field.read_names for field in fields):
        return name
    for field in fields:
        if spelling(name) in field.spellings and plain.keys().isdisjoint(field.read_names):
            return field.read_names[0]
    return name


def _members(annotation: Any) -> Iterator[Any]:
    """Yield the types that a value of `annotation` may have."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in (Union, UnionType):
        inner = arguments
    elif origin is Annotated:
        inner = arguments[:1]
    elif getattr(annotation, "__pydantic_root_model__", False):
        inner = (annotation.model_fields["root"].annotation,)
    else:
        inner = tuple(getattr(annotation, name) for name in ("__value__", "__supertype__") if hasattr(annotation, name))
    if not inner:
        yield annotation
    for one in inner:
        yield from _members(one)


@lru_cache(maxsize=1024)
def _fields_with_hints(kind: Any) -> list[tuple[Field, Any]]:
    fields = fields_of(kind)
    if hasattr(kind, "model_fields"):
        return [(field, kind.model_fields[field.attribute].annotation) for field in fields or ()]
    if fields is None and not hasattr(kind, "__required_keys__"):
        return []
    try:
        hints = typing.get_type_hints(kind)
    except NameError:
        hints = {}
    if fields is None:
        fields = tuple(Field.named(key) for key in hints)
    return [(field, hints.get(field.attribute, Any)) for field in fields]
