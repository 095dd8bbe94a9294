"""Which types can be replicated, and the form in which members compare values of them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec import inspect as info

_RECORDS: Final = (info.StructType, info.DataclassType)


def check_type(annotation: object, what: str, *, may_have_sets: bool = False) -> None:
    """Raise TypeError unless a value of this type is the same on every node after it was encoded and decoded."""
    try:
        parts = list(_parts(info.type_info(annotation), set()))
        msgspec.msgpack.Decoder(annotation)
    except (TypeError, NameError) as error:
        raise TypeError(f"{what} cannot be encoded: {error}") from None
    for part in parts:
        if isinstance(part, info.SetType | info.FrozenSetType) and not may_have_sets:
            raise TypeError(f"{what} has a set, whose order differs between processes; use a list, or dict[T, None]")
        if isinstance(part, info.CustomType):
            raise TypeError(
                f"{what} has the type {part.cls.__name__}, which cannot be encoded; use built-in types, dataclasses, "
                "msgspec.Struct and the others that msgspec supports"
            )


def has_floats(annotation: object) -> bool:
    """Return True if there is a float within the type. An int may stand in its place until it is decoded."""
    return any(isinstance(part, info.FloatType) for part in _parts(info.type_info(annotation), set()))


def _parts(kind: info.Type, seen: set[int]) -> Iterator[info.Type]:
    """Yield a type and all types within it."""
    if id(kind) in seen:
        return
    seen.add(id(kind))
    yield kind
    for value in msgspec.structs.astuple(kind):
        for one in value if isinstance(value, tuple) else (value,):
            inner = one.type if isinstance(one, info.Field) else one
            if isinstance(inner, info.Type):
                yield from _parts(inner, seen)


class Comparable:
    """Turns a state into values whose encoding members compare. Fields that have their default are left out, at every
    depth: so a field that a newer program has added makes no difference until it is used.
    """

    def __init__(self, cls: type) -> None:
        records = [part for part in _parts(info.type_info(cls), set()) if isinstance(part, _RECORDS)]
        self._fields = {
            getattr(record.cls, "__origin__", record.cls): [
                (field.name, field.encode_name, _default(field))
                for field in sorted(record.fields, key=lambda field: field.encode_name)
            ]
            for record in records
        }
        self._cls = cls
        self._flat = {
            field.name
            for field in records[0].fields
            if not any(isinstance(part, _RECORDS) for part in _parts(field.type, set()))
        }
        """Fields of the state without records in them, which need not be walked."""

    def of(self, value: Any) -> Any:
        """Return the comparable form of a decoded value."""
        kind = type(value)
        if (fields := self._fields.get(kind)) is not None:
            flat = self._flat if kind is self._cls else ()
            return {
                key: inner if name in flat else self.of(inner)
                for name, key, default in fields
                if (inner := getattr(value, name)) != default
            }
        if kind is dict:
            return [(self.of(key), self.of(inner)) for key, inner in value.items()]
        return [self.of(inner) for inner in value] if isinstance(value, list | tuple) else value


def _default(field: info.Field) -> object:
    """Return the default of a field, if it is the same on every node: a factory may look at a clock."""
    factory: Any = field.default_factory
    return factory() if factory in (list, dict, tuple, bytearray) or _is_fixed_record(factory) else field.default


def _is_fixed_record(factory: Any) -> bool:
    if not isinstance(factory, type) or not isinstance(record := info.type_info(factory), _RECORDS):
        return False
    return all(_default(field) is not msgspec.NODEFAULT for field in record.fields)
