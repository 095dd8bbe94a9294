"""Keeping the fields of a stored value that a newer program has written, and this one does not know.

They are what the stored value has, and lacks once it was decoded and encoded again. So no library's rules for names and
aliases are repeated here.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from msgspec.msgpack import decode, encode

from pyraft.service.parts.values import Codec, difference, field_names


def keep_unknown(codec: Codec, stored: bytes, data: bytes) -> bytes:
    """Return `data` with the unknown fields of `stored`. For this program it decodes to the same value as before."""
    try:
        old = codec.load(stored)
        if codec.is_form_of(stored, old):
            return data
        known = codec.encode("", old)
    except Exception:
        return _keep_of_misfit(codec, stored, data)
    if type(value := codec.load(data)) is not type(old):
        return data
    with suppress(Exception):  # of a value that only its type can decode
        new = decode(codec.encode("", value))  # in the form of `known`: 0.0 for 0
        return _checked(codec, value, data, new, _merge(decode(stored), decode(known), new))
    return data


def _keep_of_misfit(codec: Codec, stored: bytes, data: bytes) -> bytes:
    """The stored value cannot be read, as with a new member of an enum: keep its other top-level fields."""
    with suppress(Exception):
        value, old, new = codec.load(data), decode(stored), decode(data)
        if field_names(value.__class__) is not None and old.keys() & new.keys():
            return _checked(codec, value, data, new, old | new)
    return data


def _checked(codec: Codec, value: object, data: bytes, new: Any, merged: Any) -> bytes:
    """Return as much of `merged` as leaves the value what it is: a field may be the former name of a known one."""

    def is_same(plain: object) -> bool:
        try:
            return not difference(value, codec.load(encode(plain)))
        except Exception:
            return False

    if merged == new:
        return data
    if is_same(merged):
        return encode(merged)
    if type(merged) is dict:
        for name, inner in merged.items():
            if is_same(more := new | {name: inner}):
                new = more
    return encode(new)


def _merge(stored: Any, known: Any, new: Any) -> Any:
    """Return `new` with what `stored` has and `known` lacks."""
    if not type(stored) is type(known) is type(new) or stored == known:
        return new
    if type(new) is dict:
        merged = {
            name: _merge(stored[name], known[name], inner) if name in stored and name in known else inner
            for name, inner in new.items()
        }
        return merged | {name: inner for name, inner in stored.items() if name not in known and name not in new}
    if type(new) is not list:
        return new
    if len(stored) > len(known) == len(new):  # a struct that is `array_like`
        return new + stored[len(new) :]
    # An item has no name, and its position may be another's now. So only one that is unchanged is recognized.
    unchanged: dict[bytes, list[Any]] = {}
    for before, seen in zip(stored, known, strict=False):
        if _agree(before, seen):
            unchanged.setdefault(encode(seen), []).append(before)
    return [_merge(same.pop(0), one, one) if (same := unchanged.get(encode(one))) else one for one in new]


def _agree(stored: Any, known: Any) -> bool:
    """Return False if the two are different items: a set has another order each time."""
    if type(stored) is type(known) is dict:
        return all(_agree(stored[name], known[name]) for name in stored.keys() & known.keys())
    return type(stored) is type(known) is list or bool(stored == known)
