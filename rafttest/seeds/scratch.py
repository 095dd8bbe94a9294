"""Temporary directories of runs. A worker that is killed cannot remove its own, so its parent finds them by name."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyraft.util import native

_MEMORY_DIRECTORY: Final = "/dev/shm"

suffix = ""
"""Ends the names of this process's directories. Each worker process gets a unique one from its parent."""


def directory(prefix: str) -> tempfile.TemporaryDirectory[str]:
    """Return a new temporary directory, in memory if possible."""
    return tempfile.TemporaryDirectory(suffix, prefix, _parent(), ignore_cleanup_errors=True)


def remove_leftovers(workers_suffix: str) -> None:
    """Remove the directories of a worker that has ended."""
    with suppress(OSError):  # A system without a place for temporary files has no leftovers.
        for path in Path(_parent()).glob(f"*{workers_suffix}"):
            native.remove_tree(path, ignore_errors=True)


def _parent() -> str:
    return _MEMORY_DIRECTORY if os.name == "posix" and os.access(_MEMORY_DIRECTORY, os.W_OK) else tempfile.gettempdir()
