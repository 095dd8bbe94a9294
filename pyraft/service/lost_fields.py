"""The fields of a snapshot that this program's classes lack. Decoding skips them without an error."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec import UNSET, DecodeError, Raw
from msgspec import inspect as info
from msgspec.msgpack import Decoder, encode

from pyraft.service.value_types import records_in

_one_level: Final = Decoder(dict[Any, Raw] | list[Raw]).decode


class Loss(NamedTuple):
    """How the saved form of a class differs from the class."""

    name: str
    dropped: tuple[str, ...]
    """Fields that only the snapshot has; at least one."""
    added: tuple[str, ...]
    """Fields that only the class has. If there is one, a field may have been renamed."""


def lost_fields(state: object, data: bytes) -> list[Loss]:
    """Return what was skipped, at any depth, when `state` was decoded from `data`."""
    records = records_in(type(state))

    def walk(value: Any, saved: bytes | Raw) -> Iterator[Loss]:
        record = records.get(type(value))
        if not (record or isinstance(value, dict | list | tuple)) or encode(value) == bytes(saved):
            return
        try:
            inner = _one_level(saved)
        except (DecodeError, TypeError):  # a dict with records as keys
            return
        if record is None:
            if len(value) == len(inner):  # a TypedDict may have lost a key
                for pair in zip(_values(value), _values(inner), strict=True):
                    yield from walk(*pair)
            return
        fields = {field.encode_name: getattr(value, field.name) for field in record.fields}
        tag = record.tag_field if isinstance(record, info.StructType) else None
        if isinstance(inner, list):  # array_like
            inner = dict(zip(fields, inner[tag is not None :], strict=False))
        if dropped := tuple(key for key in inner if key not in fields and key != tag):
            added = tuple(key for key in fields if key not in inner and fields[key] is not UNSET)
            yield Loss(type(value).__name__, dropped, added)
        for key, field_value in fields.items():
            if key in inner:
                yield from walk(field_value, inner[key])

    return list(dict.fromkeys(walk(state, data)))


def _values(collection: Any) -> Any:
    return collection.values() if isinstance(collection, dict) else collection
