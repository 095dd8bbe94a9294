"""The lock that makes each call of an interpreted MemoryStorage atomic. A compiled call keeps the GIL, and needs none.

The lock is not an attribute of the storage, where it would break copies and pickles, and could collide with an
attribute of a subclass.
"""

from __future__ import annotations

from _thread import RLock  # Under gevent, `threading.RLock` is Python code, and Ctrl-C can leave it locked.
from typing import Any, Final, final
from weakref import finalize

from pyraft.core.build import INTERPRETED


@final
class NoLock:
    """A context manager that does nothing. As a declared type, it lets the compiler drop the cost of `with`."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        pass


_NO_LOCK: Final = NoLock()
_LOCKS_BY_ID: Final[dict[int, Any]] = {}


def lock_of(storage: object) -> NoLock:
    """Return the storage's lock. It is reentrant, so that a signal handler can read the storage."""
    if not INTERPRETED:
        return _NO_LOCK
    try:
        lock: NoLock = _LOCKS_BY_ID[id(storage)]
    except KeyError:  # Copies and unpickled storages never run `__init__`, so the first call makes the lock.
        finalize(storage, _LOCKS_BY_ID.pop, id(storage), None).atexit = False
        lock = _LOCKS_BY_ID.setdefault(id(storage), RLock())
    return lock
