"""Lists the fields that a class declares, with the code that runs when one is built, for each library of models."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from enum import Enum
from typing import Any, Final, NamedTuple

import msgspec

NO_DEFAULT: Final = "no default"
_PYDANTIC_HOOKS: Final = ("field_validators", "model_validators", "field_serializers", "model_serializers")
_BOUNDS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "strict", "func")


class Declared(NamedTuple):
    """A field of a class, or a member of an enum."""

    name: str
    default: object = NO_DEFAULT
    factory: object = None
    parameter: str = ""
    """The name under which a caller passes the field, if that is not `name`."""
    checks: tuple[object, ...] = ()
    """The converters, validators and bounds that a new value passes."""


def declared_in(kind: Any) -> Iterator[Declared]:
    """Yield the fields of a struct, a dataclass, a named tuple, a class of attrs or pydantic, or an enum."""
    if issubclass(kind, Enum):
        yield from (Declared(name, one.value) for name, one in kind.__members__.items())
    elif issubclass(kind, msgspec.Struct):
        yield from _of_struct(kind)
    elif hasattr(kind, "__pydantic_decorators__"):
        for name, one in (getattr(kind, "__pydantic_fields__", None) or kind.model_fields).items():
            default = NO_DEFAULT if one.is_required() or one.default_factory else one.default
            bounds = tuple((key, getattr(part, key)) for part in one.metadata for key in _BOUNDS if hasattr(part, key))
            yield Declared(name, default, one.default_factory, one.alias or "", bounds)
    elif dataclasses.is_dataclass(kind):
        for field in dataclasses.fields(kind):
            default = NO_DEFAULT if field.default is dataclasses.MISSING else field.default
            factory = None if field.default_factory is dataclasses.MISSING else field.default_factory
            yield Declared(field.name, default, factory)
    elif issubclass(kind, tuple):
        defaults = getattr(kind, "_field_defaults", {})
        yield from (Declared(name, defaults.get(name, NO_DEFAULT)) for name in getattr(kind, "_fields", ()))
    else:
        for one in getattr(kind, "__attrs_attrs__", ()):
            factory = getattr(one.default, "factory", None)
            default = NO_DEFAULT if factory or repr(one.default) == "NOTHING" else one.default
            checks = (getattr(one.converter, "converter", one.converter), *_validators(one.validator))
            yield Declared(one.name, default, factory, one.name.lstrip("_"), tuple(filter(None, checks)))


def hooks_of(kind: type) -> list[str]:
    """Return the names of the methods that pydantic calls when it builds or dumps a `kind`."""
    if (decorators := getattr(kind, "__pydantic_decorators__", None)) is None:
        return []
    return ["model_post_init", *(name for group in _PYDANTIC_HOOKS for name in getattr(decorators, group))]


def _of_struct(kind: type[msgspec.Struct]) -> Iterator[Declared]:
    """Yield a struct's fields without evaluating their annotations, which a state with its own snapshots may lack."""
    names, defaults = kind.__struct_fields__, kind.__struct_defaults__
    for name, default in zip(names, [msgspec.NODEFAULT] * (len(names) - len(defaults)) + [*defaults], strict=True):
        factory = (
            default.factory if type(default).__module__.startswith("msgspec") and hasattr(default, "factory") else None
        )
        yield Declared(name, NO_DEFAULT if factory or default is msgspec.NODEFAULT else default, factory)


def _validators(validator: Any) -> Iterator[object]:
    for one in getattr(validator, "_validators", (validator,)):
        yield (one.compare_op, one.bound) if hasattr(one, "bound") else one
