"""The stored form of requests. Each has a tag, by which the node that has proposed it finds the callers.

    the data of an entry       92 c4 | size of the tag | tag | the encoded list of commands
    the context of a change    92 c4 | size of the tag | tag | the address as a string of MessagePack, or c0 for none

Both are therefore a pair in MessagePack, if the commands are in MessagePack. A change that no caller waits for has an
empty tag.
"""

from __future__ import annotations

from typing import Final

_PAIR: Final = b"\x92\xc4"
_NO_ADDRESS: Final = b"\xc0"
_SHORT_TEXT: Final = 0xA0
_TEXT_8: Final = 0xD9
_TEXT_16: Final = 0xDA

TAG_BYTES: Final = 16
HEAD_BYTES: Final = len(_PAIR) + 1 + TAG_BYTES
"""The bytes that an entry has beside its commands."""


def tagged(tag: bytes, payload: bytes) -> bytes:
    """Return the data of an entry."""
    return b"%b%c%b%b" % (_PAIR, len(tag), tag, payload)


def untagged(data: bytes) -> tuple[bytes, bytes] | None:
    """Return the tag and the payload, or None if `tagged` has not made `data`."""
    if len(data) < 3 or not data.startswith(_PAIR) or data[2] not in (0, TAG_BYTES) or len(data) < 3 + data[2]:
        return None
    end = 3 + data[2]
    return data[3:end], data[end:]


def change_context(tag: bytes, address: str | None) -> bytes:
    """Return the context of a membership change. The address is None for a removal. Raises ValueError."""
    if address is None:
        return tagged(tag, _NO_ADDRESS)
    text = address.encode()
    if len(text) >= 2**16:
        raise ValueError(f"the address has {len(text)} bytes; expected host:port")
    return tagged(tag, _text_head(len(text)) + text)


def read_context(context: bytes) -> tuple[bytes, str | None] | None:
    """Return the tag and the address, or None if `change_context` has not made `context`."""
    if (parts := untagged(context)) is None:
        return None
    tag, payload = parts
    if payload == _NO_ADDRESS:
        return tag, None
    for start in (1, 2, 3):
        if 0 <= len(payload) - start < 2**16 and payload[:start] == _text_head(len(payload) - start):
            return tag, payload[start:].decode()
    return None


def _text_head(size: int) -> bytes:
    if size < 32:
        return bytes([_SHORT_TEXT + size])
    return bytes([_TEXT_8, size]) if size < 256 else bytes([_TEXT_16]) + size.to_bytes(2)
