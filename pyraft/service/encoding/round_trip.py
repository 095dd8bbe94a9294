"""Decides whether a call must fail because encoding and decoding changed an argument or its result.

Harmless changes are only logged.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec.msgpack import decode, encode

from pyraft.service.encoding.fingerprint import Difference, differences, fields_of, fingerprint
from pyraft.service.encoding.value_types import NOT_ENCODED, records_in

_HOOKS: Final = ("__post_init__", "__attrs_post_init__")


def is_harmful(difference: Difference, arrived: object, annotation: Any) -> bool:
    """Return True if the decoded value `arrived` is not equivalent to the value that was sent.

    It is equivalent if its class only normalised it, or if the original's subclass changes nothing of the base class.
    """
    if difference.is_subclass and _changes_base(difference.was, difference.becomes):
        return True
    if difference.was is int and not _has_hook(annotation):  # an int was rounded to a float
        return True
    return not _is_settled(arrived, annotation)


def _changes_base(subclass: type, base: type) -> bool:
    """Return True if a subclass adds fields, or overrides a method or a constant.

    Class methods and dunder methods are ignored: constructors have already run, and dataclasses generate dunder methods
    for each class.
    """
    fields = set(fields_of(base) or ())
    if not fields.issuperset(fields_of(subclass) or ()):
        return True
    return any(
        hasattr(base, name) and not isinstance(value, classmethod)
        for cls in subclass.__mro__
        if cls not in base.__mro__
        for name, value in vars(cls).items()
        if name not in fields and not name.startswith(("__", "_abc_"))
    )


def _has_hook(annotation: Any) -> bool:
    return any(hasattr(cls, hook) for cls in records_in(annotation) for hook in _HOOKS)


def _is_settled(value: object, annotation: Any) -> bool:
    """Return True if another round trip leaves `value` unchanged, as when a hook sorts but not when it makes an id."""
    try:
        again = decode(encode(value), type=annotation)
    except NOT_ENCODED:
        return False
    return not any(one.is_field for one in differences(fingerprint(value), fingerprint(again), ""))
