"""Injects disk faults through a preloaded library that intercepts a node's system calls.

`faulty_disk.c` is compiled at the start of a run and loaded by every node. A trigger file per node selects the fault.
Disk faults need Linux and a C compiler; otherwise none are injected.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

_SOURCE: Final = Path(__file__).with_name("faulty_disk.c")


def compile_library(target: Path) -> bool:
    """Compile the library to preload; return False if this machine cannot."""
    compiler = shutil.which("cc")
    if compiler is None or not sys.platform.startswith("linux"):
        return False
    subprocess.run([compiler, "-shared", "-fPIC", "-O1", "-o", target, _SOURCE, "-ldl", "-lpthread"], check=True)
    return True


def preload_path(library: Path) -> str:
    """Return a path to `library` that LD_PRELOAD, which has no quoting, takes whole while this process lives."""
    if " " not in str(library) and ":" not in str(library):
        return str(library)
    descriptor = os.open(library, os.O_RDONLY)
    return f"/proc/{os.getpid()}/fd/{descriptor}"


class Disks:
    """The disks of all nodes, whose directories lie in `directory`."""

    def __init__(self, directory: Path) -> None:
        library = directory / "faulty_disk.so"
        self.environment = {"LD_PRELOAD": preload_path(library)} if compile_library(library) else {}
        """Environment variables that preload the library into a process and its children; empty if unavailable."""
        self._directory = directory
        self._generation = 0

    def environment_of(self, node: str) -> Mapping[str, str]:
        """Return the extra environment variables for the node whose directory is named `node`."""
        if not self.environment:
            return {}
        return {"FAULTY_DIRECTORY": str(self._directory / node), "FAULTY_TRIGGER": str(self._trigger(node))}

    @contextmanager
    def slow(self, node: str, milliseconds: int) -> Iterator[None]:
        """Delay each fsync of a node by `milliseconds` during a `with` block."""
        self._generation += 1
        trigger = self._trigger(node)
        complete = trigger.with_suffix(".new")
        complete.write_text(f"{self._generation} slow {milliseconds}")
        complete.rename(trigger)
        try:
            yield
        finally:
            trigger.unlink()

    def _trigger(self, node: str) -> Path:
        return self._directory / f"{node}.disk"
