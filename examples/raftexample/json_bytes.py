"""Bytes in JSON: a string if they are UTF-8, and `{"base64": "..."}` otherwise."""

from __future__ import annotations

import base64


class JsonBytesError(ValueError):
    """A JSON value is not a valid encoding of bytes."""


def from_bytes(data: bytes) -> str | dict[str, str]:
    """Encode bytes as a JSON string, or as a base64 object if not UTF-8."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


def to_bytes(json_value: object) -> bytes:
    """Decode the JSON value `json_value` to bytes. Raises JsonBytesError if it is not a valid encoding."""
    try:
        match json_value:
            case str():
                return json_value.encode()
            case {"base64": str(text), **rest} if not rest:
                return base64.b64decode(text, validate=True)
    except ValueError:
        pass
    raise JsonBytesError('expected a string, or {"base64": "..."} for bytes that are not UTF-8')
