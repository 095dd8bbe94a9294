"""The names within a method's arguments, which a program must know to read them: fields, and the values of enums."""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from typing import Any

from msgspec import inspect as info

from pyraft.service.value_types import default_of, records_in, types_in

Name = tuple[str, str]
"""The name of a class, and one within it."""


class ArgumentNames:
    """The names that values of a type can have, and those that one value needs."""

    def __init__(self, annotation: Any) -> None:
        self._fields = {
            cls: [(field.name, (cls.__name__, field.encode_name), default_of(field)) for field in record.fields]
            for cls, record in records_in(annotation).items()
        }
        kinds = types_in(annotation)
        typed_dicts = [kind for kind in kinds if isinstance(kind, info.TypedDictType)]
        self._keys = [(kind.cls.__name__, field.name) for kind in typed_dicts for field in kind.fields]
        enums = [kind.cls for kind in kinds if isinstance(kind, info.EnumType)]
        self._values = {(cls, one): (cls.__name__, str(one.value)) for cls in enums for one in cls}
        fields = [name for record in self._fields.values() for _, name, _ in record]
        self.known: list[Name] = [*fields, *self._keys, *self._values.values()]

    def needed(self, value: Any) -> Iterator[Name]:
        """Yield the names in a decoded value. A field that has its default is not needed."""
        if (fields := self._fields.get(type(value))) is not None:
            for attribute, name, default in fields:
                if _differs(inner := getattr(value, attribute), default):
                    yield name
                    yield from self.needed(inner)
        elif isinstance(value, Enum):
            if (type(value), value) in self._values:  # a combination of flags is not
                yield self._values[type(value), value]
        elif isinstance(value, dict):
            yield from (name for name in self._keys if name[1] in value)
            yield from self.needed([*value, *value.values()])
        elif isinstance(value, list | tuple):
            for inner in value:
                yield from self.needed(inner)


def _differs(value: object, default: object) -> bool:
    try:
        return value != default
    except ArithmeticError:  # a signalling NaN
        return True
