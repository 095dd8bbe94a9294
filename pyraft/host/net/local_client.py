"""Serves a client connection from this node alone, without involving a Raft group."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pyraft.host.net.client_frames import (
    ClientKind,
    Code,
    Numbered,
    Welcome,
    decode_requests,
    encode_answers,
    encode_welcome,
)
from pyraft.host.net.frames import BATCH_BYTES, encode_refusal
from pyraft.net.connection import Connection
from pyraft.net.framing import FrameError, Kind, encode_frame
from pyraft.net.refusal import Refusal

Answer = Callable[[int, bytes], tuple[Code, bytes]]
"""A callback that maps a request's kind and data to the answer's code and data."""

_NO_NODE: Final = 2**63
"""An id that no node has, so that the client does not remember this address as a member's."""
_WINDOW: Final = 16


class LocalClient:
    """Answers each request as it arrives."""

    def __init__(self, connection: Connection, answer: Answer, longest: int) -> None:
        """Send WELCOME to the client. `longest` is the maximum request size in bytes."""
        self._connection = connection
        self._answer = answer
        connection.allow(2 * BATCH_BYTES + longest)
        connection.write(encode_welcome(Welcome(_NO_NODE, _WINDOW, BATCH_BYTES, longest)))
        connection.keep_alive(asks=False)
        connection.when_writable(connection.release)
        connection.deliver(self._take)

    def _take(self, kind: int, body: bytes) -> int:
        connection = self._connection
        try:
            asked = decode_requests(body)[2] if kind == ClientKind.REQUESTS else []
            if len(asked) > _WINDOW:
                raise FrameError(f"expected at most {_WINDOW} requests at a time, got {len(asked)}")
        except FrameError as error:
            connection.finish(encode_refusal(Refusal.MALFORMED, str(error)))
            return 1
        if kind == Kind.PING:
            connection.write(encode_frame(Kind.PONG))
        for number, ask, data in asked:
            connection.write(encode_answers([Numbered(number, *self._answer(ask, data))]))
        if not connection.is_writable:
            connection.hold()
        return max(1, len(asked))
