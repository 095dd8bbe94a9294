"""The log entry of a write that takes effect only while certain locks are held. `fences` decides which locks.

    entry    ENVELOPE | MessagePack ([(lock name, token)], the request)
    reply    that of the request, or LOST | the name of the first lock that another token holds, or none

This is a stored format of protocol version 4.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import DecodeError
from msgspec.msgpack import Decoder, encode

from pyraft.host import RequestRefusedError

Tokens = list[tuple[str, int]]

FENCE_LEVEL: Final = 4
ENVELOPE: Final = b"\xfffenced"
LOST: Final = b"\4"

_UNKNOWN: Final = "no such format"
"""The logged result of an envelope below `FENCE_LEVEL`."""
_decode: Final = Decoder(tuple[Tokens, bytes]).decode


def wrap(tokens: Tokens, request: bytes) -> bytes:
    """Return the entry that applies `request` only while the `tokens` hold their locks."""
    return ENVELOPE + encode((tokens, request))


def unwrap(data: bytes) -> tuple[Tokens, bytes]:
    """Return the tokens and the request of any entry."""
    return _decode(data[len(ENVELOPE) :]) if data.startswith(ENVELOPE) else ([], data)


def refusal(tokens: Tokens, is_holder: Callable[[str, int], bool]) -> bytes:
    """In `apply`, return the reply to a request that must have no effect, or empty bytes if all locks are held."""
    for name, token in tokens:
        if not is_holder(name, token):
            return LOST + name.encode()
    return b""


def request_of_client(data: bytes, level: int) -> bytes:
    """Return the request in what a client has sent at the protocol version `level`. Raises RequestRefusedError."""
    if not data.startswith(ENVELOPE):
        return data
    if level < FENCE_LEVEL:
        raise RequestRefusedError("version", f"protocol version {level} has {_UNKNOWN} as a fenced write")
    try:
        return unwrap(data)[1]
    except (DecodeError, UnicodeDecodeError) as error:
        raise RequestRefusedError("argument", f"expected a fenced write: {error}") from None


def is_too_new(error: RequestRefusedError) -> bool:
    """Return True if a node has refused an envelope because the cluster's protocol version has none."""
    return error.code == "version" and _UNKNOWN in error.reason
