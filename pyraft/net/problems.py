"""Formats peer errors for people, and reports local bugs to the event loop."""

from __future__ import annotations

import asyncio

from pyraft.net.refusal import PeerRefusedError
from raftpb.errors import reduce_error


def describe(error: Exception) -> str:
    """Return a readable description of an error with a peer."""
    if isinstance(error, PeerRefusedError):
        return f"refused: {error.text}"
    if isinstance(error, ConnectionRefusedError) and error.errno is not None:
        return "cannot connect: nobody listens there"
    if isinstance(error, TimeoutError):
        return str(error) or "no answer in time"
    return str(error) or type(error).__name__


def report_crash(task: asyncio.Task[None]) -> None:
    """Pass the exception that ended `task`, which is a bug, to the loop's exception handler."""
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler(
            {"message": "a task of the transport has crashed", "exception": error, "task": task}
        )


class GroupNotHereError(Exception):
    """Raised by the host for a message of a group that this node does not serve; `text` says why."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    __reduce__ = reduce_error
