"""Encodes a declared exception for the caller: the names of its classes, its arguments and its attributes.

Values are sent as plain MessagePack. An attribute that is annotated in the class or its `__init__` regains that type.
"""

from __future__ import annotations

import typing
from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec.msgpack import Decoder, Encoder, decode

from pyraft.service.encoding.value_types import NOT_ENCODED
from pyraft.service.errors import ResultError

_encode: Final = Encoder(order="deterministic").encode
_decode: Final = Decoder(tuple[list[str], list[Any], dict[str, Any]]).decode


def encode_raised(error: Exception) -> bytes:
    """Encode an exception. Class names omit the module, because it may be `__main__`."""
    names = [cls.__qualname__ for cls in type(error).__mro__ if issubclass(cls, Exception)]
    attributes = {name: _plain(value) for name, value in vars(error).items()}
    args = error.args
    if isinstance(error, OSError) and error.filename is not None:  # OSError keeps `filename` outside `args`
        args = (error.errno, error.strerror, error.filename)
    return _encode((names, [_plain(value) for value in args], attributes))


def decode_raised(data: bytes, declared: Sequence[type[Exception]], title: str) -> Exception:
    """Rebuild an encoded exception, using the first class in its MRO that is `declared` or a subclass of one.

    If there is no such class, return a ResultError that names the method `title`.
    """
    names, args, attributes = _decode(data)
    known = {cls.__qualname__: cls for one in declared for cls in _family(one)}
    cls = next((known[name] for name in names if name in known), None)
    if cls is None:
        return ResultError(f"{title} has raised {names[0]}{tuple(args)!r}, which it does not declare here")
    built_in: Any = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    try:  # bypass the class's __init__, whose parameters may differ from `args`
        error: Exception = built_in.__new__(cls, *args)
        built_in.__init__(error, *args)
    except TypeError:
        return ResultError(f"{title} has raised {names[0]}{tuple(args)!r}, which cannot be made again here")
    hints = _hints(cls) if attributes else {}
    vars(error).update({name: _typed(value, hints.get(name, Any)) for name, value in attributes.items()})
    return error


def _family(cls: type[Exception]) -> Iterator[type[Exception]]:
    """Yield the classes derived from `cls`, then itself."""
    for derived in cls.__subclasses__():
        yield from _family(derived)
    yield cls


def _plain(value: object) -> object:
    """Return `value` if it can be sent, else the name of its type: its `repr` may differ between nodes."""
    try:
        decode(_encode(value))
    except NOT_ENCODED:
        return f"<{type(value).__name__}>"
    return value


def _hints(cls: type[Exception]) -> dict[str, Any]:
    try:
        return typing.get_type_hints(cls.__init__) | typing.get_type_hints(cls)
    except (NameError, TypeError):
        return {}


def _typed(value: object, annotation: Any) -> object:
    try:
        return decode(_encode(value), type=annotation)
    except (NameError, *NOT_ENCODED):  # a `type` alias is evaluated only now
        return value
