"""The wall clock and the name of this process. A virtual cluster replaces both, to stay deterministic."""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from pyraft.user_input import printable

_HOST_CHARACTERS: Final = 64


def _read_wall_clock() -> float:
    return time.time()  # Look it up at each call, because a test may replace `time.time`.


def _name_this_process() -> str:
    return f"{printable(socket.gethostname(), _HOST_CHARACTERS)} pid {os.getpid()}"


WALL_CLOCK: Final[ContextVar[Callable[[], float]]] = ContextVar("pyraft.service.clock", default=_read_wall_clock)
"""Returns the wall clock time, for epochs, the minimum fencing token, and the timestamps in job metadata."""

CLIENT_NAME: Final[ContextVar[Callable[[], str]]] = ContextVar("pyraft.service.client", default=_name_this_process)
"""Returns the name by which operators see a client that holds a lock or runs a job."""
