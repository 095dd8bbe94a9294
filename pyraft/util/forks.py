"""Fork safety: a child releases the file descriptors of its parent's nodes, and never closes their objects.

A child inherits all descriptors, so it would keep ports bound, connections open and directories locked. It also
inherits the objects, but not their threads. If it closed them, or the interpreter did at its exit, SQLite would delete
the parent's write-ahead log, RocksDB would write a table, and the event loop would change the parent's selector.

    hold(holder, fd)    in a child, `fd` points to /dev/null. The number stays in use, so closing it is harmless
    hold_directory      the same for a directory's lock, and on Linux for the files that are open in it
    own(thing)          in a child, `thing` is never finalized, `is_inherited` is true, and `check` raises
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

from pyraft.util import native
from pyraft.util.errors import NotServedError

INHERITED: Final = (
    "it belongs to the process from which this one was forked; open it after the fork, or start this process with the "
    "method `spawn` of multiprocessing"
)

NO_FORK: Final = threading.RLock()
"""A fork waits for this lock. Hold it from the opening of a descriptor until `hold`, and do not block meanwhile."""


class _Held(NamedTuple):
    fd: int
    inode: tuple[int, int]
    directory: Path | None
    names: tuple[str, ...]


class Handle:
    """A weakly referenceable stand-in for `thing` in `hold` and `own`, since compiled classes do not support weak
    references. The object that it represents must keep the handle alive.
    """

    def __init__(self, thing: object = None) -> None:
        self.thing = thing


_held: Final[WeakKeyDictionary[object, _Held]] = WeakKeyDictionary()
_owned: Final[WeakValueDictionary[int, object]] = WeakValueDictionary()
_inherited: Final[dict[int, object]] = {}
_inherited_directories: Final[set[Path]] = set()


def hold(holder: object, fd: int) -> None:
    """Make forked children drop `fd`, until `holder` is freed or passed to `release`."""
    if native.CAN_FORK:  # Elsewhere a socket has no inode.
        _held[holder] = _Held(fd, _inode(fd), None, ())


def hold_directory(holder: object, lock: int, directory: Path, names: tuple[str, ...]) -> None:
    """Like `hold`, for the `lock` of `directory` and its open files whose paths begin with one of `names`."""
    _held[holder] = _Held(lock, _inode(lock), directory.resolve(), names)


def release(holder: object) -> None:
    """Stop tracking the descriptor of `holder`, because it is being closed."""
    _held.pop(holder, None)


def own(thing: object) -> None:
    """Mark `thing`, and everything that it refers to, as belonging to this process and not to forked children."""
    _owned[id(thing.thing if isinstance(thing, Handle) else thing)] = thing


def is_inherited(thing: object) -> bool:
    """Return True if another process has called `own(thing)`, and this one was forked from it."""
    return id(thing) in _inherited


def is_inherited_directory(directory: Path) -> bool:
    """Return True if `directory` was open at the fork. SQLite and RocksDB then consider it open in this child."""
    return directory.resolve() in _inherited_directories


def check(thing: object) -> None:
    """Raise NotServedError if `thing` is inherited."""
    if _inherited and id(thing) in _inherited:
        raise NotServedError(f"this {type(thing).__name__} cannot be used: {INHERITED}", may_still_happen=False)


def _inode(fd: int) -> tuple[int, int]:
    found = os.fstat(fd)
    return found.st_dev, found.st_ino


def _open_files(beginnings: tuple[str, ...]) -> list[int]:
    """Return the descriptors of open files with these path prefixes. A child would pin the space of deleted ones."""
    found = []
    for name in os.listdir("/proc/self/fd") if beginnings and os.path.isdir("/proc/self/fd") else ():
        with suppress(OSError):
            if os.readlink(f"/proc/self/fd/{name}").startswith(beginnings):
                found.append(int(name))
    return found


def _give_up_descriptors() -> None:
    held = list(_held.values())
    _held.clear()
    _inherited_directories.update(one.directory for one in held if one.directory is not None)
    fds = _open_files(tuple(f"{one.directory}/{name}" for one in held for name in one.names))
    for one in held:
        with suppress(OSError):
            if _inode(one.fd) == one.inode:  # the event loop may have closed the socket without `release`
                fds.append(one.fd)
    nothing = native.open_file(os.devnull, os.O_RDONLY)
    for fd in fds:
        os.dup2(nothing, fd, inheritable=False)
    os.close(nothing)


def _in_child() -> None:
    NO_FORK.release()
    if _owned:
        import ctypes

        _inherited.update(_owned)
        _owned.clear()
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(_inherited))  # leak a reference, so that exit finalizes nothing
    if _held:
        _give_up_descriptors()


native.register_at_fork(before=NO_FORK.acquire, after_in_parent=NO_FORK.release, after_in_child=_in_child)
