"""Codec: the values of a table as plain MessagePack, through msgspec or, if the type needs it, pydantic."""

from __future__ import annotations

import dataclasses
import inspect
import typing
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from importlib import import_module
from typing import Any, Final

import msgspec
from msgspec import UNSET
from msgspec import inspect as info
from msgspec.msgpack import Decoder, Encoder, decode

from pyraft.service.parts.errors import StoredValueError
from pyraft.service.value_types import check_depth, types_in

_PLAIN: Final = frozenset((type(None), bool, int, str, bytes))
_PYDANTIC: Final = ("pydantic", "pydantic_core", "annotated_types")


class Codec:
    """Raises TypeError for a type that cannot be stored."""

    def __init__(self, annotation: Any) -> None:
        self._name = annotation.__name__ if isinstance(annotation, type) else repr(annotation)
        self._encoders: list[Callable[[Any], bytes]]
        self.load: Callable[[bytes], Any]
        try:
            parts = list(_parts(annotation, set()))
            if any(map(_needs_pydantic, parts)):
                self._use_pydantic(annotation)
            else:
                self._use_msgspec(annotation)
        except Exception as error:
            raise TypeError(f"a table cannot have values of the type {self._name}: {error}") from None
        self.has_records = any(map(_is_record, parts))
        """True if a stored value may have fields that the type lacks."""

    def _use_msgspec(self, annotation: Any) -> None:
        for part in types_in(annotation):
            if isinstance(part, info.CustomType) and part.cls is not object:
                raise TypeError(f"{part.cls!r} is no built-in type, dataclass, msgspec.Struct or pydantic model")
        self._encoders, self.load = [Encoder().encode], Decoder(annotation).decode

    def _use_pydantic(self, annotation: Any) -> None:
        adapter = import_module("pydantic").TypeAdapter(annotation)
        encode = Encoder(enc_hook=import_module("pydantic_core").to_jsonable_python).encode
        options = {"strict": False}  # a set comes as a list, and a Decimal as text
        if "by_name" in inspect.signature(adapter.validate_python).parameters:
            options |= {"by_name": True, "by_alias": True}

        def dump(mode: str, by_alias: bool, value: Any) -> bytes:
            return encode(adapter.dump_python(value, mode=mode, by_alias=by_alias, round_trip=True, warnings=False))

        # An alias may be for output alone; and only the mode "json" can write a set of models.
        self._encoders = [partial(dump, mode, by_alias) for mode in ("python", "json") for by_alias in (True, False)]
        self.load = lambda data: adapter.validate_python(decode(data), **options)

    def encode(self, key: str, value: object) -> bytes:
        """Return the bytes of a value. Raises TypeError unless they decode to the same."""
        problem = ""
        for encode in self._encoders:
            try:
                data = encode(value)
                decode(data)  # as `kv` and the operators' tools do
                check_depth(data)
                if not (found := difference(value, self.load(data))):
                    return data
                problem = problem or f"value{found}"
            except Exception as error:  # also of a validator
                problem = problem or str(error)
        if inspect.iscoroutine(value):
            problem = "it is a coroutine; an `await` is missing"
        raise TypeError(f"the value for the key {key!r} cannot be stored as {self._name}: {problem}")

    def is_form_of(self, data: bytes, value: object) -> bool:
        """Return True if `value` is encoded as `data`. It is quick, and may miss that."""
        try:
            return self._encoders[0](value) == data
        except Exception:
            return False

    def decode(self, key: str, data: bytes) -> Any:
        """Return the value of stored bytes. Raises StoredValueError."""
        try:
            return self.load(data)
        except Exception as error:
            raise StoredValueError(key, f"expected {self._name}: {error}") from error


def difference(given: Any, back: Any) -> str:
    """Return the path at which a value has not come back equal and of its class, and how; empty if there is none. A
    whole number may come back as an equal float.
    """
    kind: Any = type(given)
    if kind is not type(back) and (kind, type(back)) != (int, float):
        return f" is a {kind.__name__}, and would come back as a {type(back).__name__}"
    if kind in _PLAIN:
        return "" if given == back else " would come back as another value"
    if isinstance(given, (list, tuple)) and len(given) == len(back):
        for index, one in enumerate(given):
            if found := difference(one, back[index]):
                return f"[{index}]{found}"
        return ""
    if (names := field_names(kind)) is not None:
        for name in names:
            one, other = getattr(given, name, UNSET), getattr(back, name, UNSET)
            if one is not other and (found := difference(one, other)):
                return f".{name}{found}"
        return ""
    if isinstance(given, dict | set | frozenset) and len(given) == len(back):
        keys = {key: key for key in back}
        for key in given:
            found = difference(key, keys[key]) if key in keys else " would not come back"
            if found or (isinstance(given, dict) and (found := difference(given[key], back[key]))):
                return f"[{key!r}]{found}"
        return ""
    return "" if given == back else " would come back as another value"


@lru_cache(maxsize=1024)
def field_names(kind: Any) -> tuple[str, ...] | None:
    """Return the attributes that make up a struct, a dataclass or a model; None for any other class."""
    if issubclass(kind, msgspec.Struct):
        return tuple(kind.__struct_fields__)
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    if hasattr(kind, "__pydantic_fields_set__"):
        return (*kind.model_fields, "__pydantic_extra__", "__pydantic_private__")
    return None


def _parts(annotation: Any, seen: set[int]) -> Iterator[Any]:
    """Yield an annotation and all within it, but not what is within a class of pydantic."""
    yield annotation
    origin = typing.get_origin(annotation)
    inner = [*typing.get_args(annotation), *([origin] if origin else [])]
    if not origin and id(annotation) not in seen and not _needs_pydantic(annotation):
        seen.add(id(annotation))
        inner += [getattr(annotation, name) for name in ("__value__", "__supertype__") if hasattr(annotation, name)]
        if _is_record(annotation):
            with suppress(NameError):  # the encoder says which
                inner += typing.get_type_hints(annotation, include_extras=True).values()
    for one in inner:
        yield from _parts(one, seen)


def _needs_pydantic(part: Any) -> bool:
    kind = part if isinstance(part, type) else type(part)
    marks = ("__get_pydantic_core_schema__", "__pydantic_validator__")
    return kind.__module__.partition(".")[0] in _PYDANTIC or any(hasattr(kind, mark) for mark in marks)


def _is_record(part: Any) -> bool:
    marks = ("__struct_fields__", "__dataclass_fields__", "__pydantic_fields_set__", "__required_keys__", "_fields")
    return isinstance(part, type) and any(hasattr(part, mark) for mark in marks)
