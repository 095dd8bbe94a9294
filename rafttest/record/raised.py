"""Records and recreates the exceptions raised by a core's Storage, random source and loggers.

The core handles some of these exceptions itself, including an application's subclasses of them. So a recording stores
the class name, followed by the name of the known base class.
"""

from __future__ import annotations

from typing import Final

from pyraft import (
    CompactedError,
    MisuseError,
    SnapshotOutOfDateError,
    SnapshotUnavailableError,
    StorageError,
    UnavailableError,
)
from rafttest.record.format import BadValueError

_KNOWN: Final[dict[str, type[Exception]]] = {
    one.__name__: one
    for one in (
        *(CompactedError, UnavailableError, SnapshotUnavailableError, SnapshotOutOfDateError, StorageError),
        *(OSError, ValueError, TypeError, KeyError, RuntimeError, MisuseError),
    )
}
_HANDLED_BY_CORE: Final = (CompactedError, UnavailableError, SnapshotUnavailableError)
"""The storage errors that the core catches and handles itself."""


class StrangeError(Exception):
    """The base class for a replayed exception whose class is not in `_KNOWN` and has no recorded base class."""


def name_of(error: BaseException) -> str:
    """Return the name under which `error` is recorded."""
    name = type(error).__name__
    if name in _KNOWN:
        return name
    return next((f"{name}:{known.__name__}" for known in _HANDLED_BY_CORE if isinstance(error, known)), name)


def named_error(recorded: str, text: str) -> Exception:
    """Create an exception with the recorded class name and message. Raise BadValueError if the name is invalid."""
    name, _, base = recorded.partition(":")
    known = _KNOWN.get(name)
    if known is not None:
        return known(text)
    if not name.isidentifier() or (base and base not in _KNOWN):
        raise BadValueError(f"{recorded!r} is not the name of a class")
    strange: type[Exception] = type(name, (_KNOWN.get(base, StrangeError),), {})
    return strange(text)
