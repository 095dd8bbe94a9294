"""Converts a stored value to JSON for the admin API.

A value that JSON cannot express becomes an object with one member, whose name begins with `$`.
"""

from __future__ import annotations

import base64
import math
from datetime import datetime
from typing import Final

from msgspec.msgpack import Ext, decode

from pyraft.service.encoding.value_types import check_depth

VALUE_BYTES: Final = 32 << 10
"""Stored values larger than this are not decoded; only their first bytes are shown."""
_HEAD_BYTES: Final = 256
_EXACT: Final = 2**53
"""Many JSON parsers round integers larger than this."""


def json_form(data: bytes) -> object:
    """Return the JSON representation of a stored value. Never raises."""
    if len(data) > VALUE_BYTES:
        return {"$large": _base64(data[:_HEAD_BYTES])}
    try:
        check_depth(data)
        return _form(decode(data))
    except Exception:  # a client can store any bytes
        return {"$undecodable": _base64(data)}


def _form(value: object) -> object:
    match value:
        case int() if abs(value) > _EXACT:
            return {"$int": str(value)}
        case float() if not math.isfinite(value):
            return {"$float": str(value)}
        case bytes():
            return {"$bytes": _base64(value)}
        case datetime():
            return {"$time": value.isoformat()}
        case Ext():
            return {"$ext": [value.code, _base64(bytes(value.data))]}
        case list() | tuple():
            return [_form(item) for item in value]
        case dict() if all(isinstance(key, str) and not key.startswith("$") for key in value):
            return {key: _form(item) for key, item in value.items()}
        case dict():
            return {"$map": [[_form(key), _form(item)] for key, item in value.items()]}
    return value


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
