"""Describes what stored bytes leave to the classes that load them, so that other classes cannot misread them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, get_type_hints

import msgspec
from msgspec import inspect as info
from msgspec.msgpack import decode, encode

from pyraft.service.encoding.argument_types import choices_of, elements_of
from pyraft.service.encoding.dropped_fields import default_mark, stored_names
from pyraft.service.encoding.value_types import NOT_ENCODED, default_of, records_in, types_in
from pyraft.service.statemachine.code import Hashes, short_hash

_READERS: Final[dict[type, list[str]]] = {
    int: ["Int", "Literal", "Any", "Enum", "Float", "Decimal"],
    float: ["Float", "Any", "Decimal"],
    str: ["Str", "Literal", "Any", "Enum", "Decimal", "UUID", "Date", "DateTime", "Time", "TimeDelta"],
}
"""The types that can read each kind of stored value, in a union's order of preference. The rest read only their own."""


def meaning_of(state: type) -> Hashes:
    """Return a hash for each value of an enum, each field that is stored by position, and each omitted default.

    The result also has the `conversions_of` the state.
    """
    return _hashed(pair for kind in types_in(state) for pair in _meanings(kind)) | conversions_of(state, "self")


def conversions_of(annotation: Any, name: str) -> Hashes:
    """Return a hash of the type as which each place within `annotation` reads a stored `int`, `float` and `str`.

    A place has no hash for a value that it refuses. So a wider type differs only if it converts what the other reads.
    Nor has it one where classes of one name disagree, as `Box[int]` and `Box[float]` do: one of them may just be new.
    """
    kinds = types_in(annotation)
    places = [(name, kinds[0])]
    for kind in kinds:
        cls = getattr(kind, "cls", None)
        owner = name if cls is annotation else getattr(getattr(cls, "__origin__", cls), "__name__", "")
        places += [(f"{owner}.{field.name}", field.type) for field in getattr(kind, "fields", ())]
    readers = {pair for place, kind in places for pair in _conversions(place, kind)}
    counts = Counter(place for place, _ in readers)
    return _hashed((place, reader) for place, reader in readers if counts[place] == 1)


def _conversions(place: str, kind: info.Type) -> Iterator[tuple[str, object]]:
    choices = choices_of(kind)
    for stored, readers in _READERS.items():
        names = {type(one).__name__.removesuffix("Type") for one in choices if _may_hold(one, stored)}
        if reader := next((one for one in readers if one in names), None):
            is_unchanged = reader in (readers[0], "Literal", "Any")
            yield f"the type of {place} for a stored {stored.__name__}", "" if is_unchanged else reader
    for step, inner in (pair for one in choices for pair in elements_of(one)):
        yield from _conversions(place + step, inner)


def _may_hold(kind: info.Type, stored: type) -> bool:
    if isinstance(kind, info.EnumType):
        return any(type(one.value) is stored for one in kind.cls)
    return not isinstance(kind, info.LiteralType) or stored in map(type, kind.values)


def _hashed(meanings: Iterable[tuple[str, object]]) -> Hashes:
    found: dict[str, set[bytes]] = {}
    for name, meaning in meanings:
        found.setdefault(name, set()).add(encode(meaning))
    return {name: short_hash(encode(sorted(found[name]))) for name in sorted(found)}


def _meanings(kind: Any) -> Iterator[tuple[str, object]]:
    if isinstance(kind, info.EnumType):
        yield from ((f"the value of {kind.cls.__name__}.{one.name}", one.value) for one in kind.cls)
    elif isinstance(kind, info.NamedTupleType | info.StructType):
        cls: Any = getattr(kind.cls, "__origin__", kind.cls)  # of a generic class
        omits_defaults = isinstance(kind, info.StructType) and cls.__struct_config__.omit_defaults
        for position, field in enumerate(kind.fields):
            if getattr(kind, "array_like", True):
                yield f"the position of {cls.__name__}.{field.name}", position
            if omits_defaults and (forms := _encoded_default(field)):
                yield f"the default of {cls.__name__}.{field.name}", forms[0]


def defaults_of(state: Any, others: Iterable[Any]) -> list[bytes]:
    """Return the `default_mark` of each field of the class `state`, and of the records within it and `others`.

    A mark names its class only if another class has that field with another default, so that classes can be renamed.
    """
    by_field: dict[str, dict[str, frozenset[bytes]]] = {}
    for kind, record in (pair for one in (state, *others) for pair in records_in(one).items()):
        for name, field in stored_names(record).items():
            forms = _encoded_default(field, getattr(state(), field.name) if kind is state else msgspec.NODEFAULT, kind)
            by_field.setdefault(name, {})[kind.__name__] = frozenset(forms)
    marks = {
        default_mark(owner if len({*by_class.values()}) > 1 else "", name, form)
        for name, by_class in by_field.items()
        for owner, forms in by_class.items()
        for form in forms
    }
    return sorted(marks)


def _encoded_default(field: info.Field, default: object = msgspec.NODEFAULT, owner: Any = None) -> list[bytes]:
    """Return a field's fixed default, encoded as it is written, and as `owner` loads it: 0 may become 0.0."""
    default = default_of(field) if default is msgspec.NODEFAULT else default
    forms: list[bytes] = []
    with suppress(*NOT_ENCODED, NameError, KeyError):
        forms.append(encode(default))
        if owner is not None:
            forms.append(encode(decode(forms[0], type=get_type_hints(owner)[field.name])))
    return forms
