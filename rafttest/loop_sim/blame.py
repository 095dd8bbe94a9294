"""Finds the line of the user's code that caused a failure."""

from __future__ import annotations

import inspect
import sys
import traceback
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any, Final

from rafttest.virtual.loop import VirtualLoop

_LIBRARIES: Final = frozenset({"pyraft", "raftpb", "rafttest", *sys.stdlib_module_names})


def line_of_error(error: BaseException) -> str:
    """Return ` at file:line` for the user's innermost frame in the traceback of `error`, or an empty string."""
    return _users_line(reversed(list(traceback.walk_tb(error.__traceback__))))


def line_of_call(*, names_library: bool = False) -> str:
    """Return ` at file:line` for the user's innermost frame in the running step of the loop, or an empty string.

    With `names_library`, add the line of an installed library that makes the call for the user's code.
    """
    frames = []
    for frame, line in traceback.walk_stack(sys._getframe()):
        if frame.f_code is VirtualLoop._run_until.__code__:
            break  # The user's test is further out, and is not to blame.
        frames.append((frame, line))
    found = _users_line(frames)
    innermost = _users_line([one for one in frames if not _is_library(one[0])][:1])
    return f"{found} (in a library{innermost})" if names_library and innermost != found else found


def line_of_function(*candidates: Any) -> str:
    """Return ` at file:line` for the user's first function or generator among `candidates`, or an empty string.

    A `partial` stands for its function and its arguments, since a library may wrap the user's function in one.
    """
    for one in candidates:
        if isinstance(one, partial):
            if line := line_of_function(one.func, *one.args, *one.keywords.values()):
                return line
        elif inspect.isgenerator(one) or inspect.isfunction(one) or inspect.ismethod(one):
            code = one.gi_code if inspect.isgenerator(one) else one.__code__
            if "site-packages" not in (path := Path(code.co_filename)).parts:
                return f" at {path.name}:{code.co_firstlineno}"
    return ""


def _users_line(innermost_first: Iterable[tuple[FrameType, int]]) -> str:
    lines = [(Path(frame.f_code.co_filename), line) for frame, line in innermost_first if not _is_library(frame)]
    # An installed package is more likely a dependency than the program itself.
    lines.sort(key=lambda found: "site-packages" in found[0].parts)
    return f" at {_short_name(lines[0][0])}:{lines[0][1]}" if lines else ""


def _short_name(path: Path) -> str:
    """Return the name of a file. That of an installed file begins with its package, as in `aiosqlite/core.py`."""
    _, is_installed, name = path.as_posix().rpartition("/site-packages/")
    return name if is_installed else path.name


def _is_library(frame: FrameType) -> bool:
    module: str = frame.f_globals.get("__name__", "")
    return module.partition(".")[0] in _LIBRARIES and not module.startswith("pyraft.examples.")
