"""Tells which code a Dask worker has imported. A worker outlives edits, so its files alone do not say that.

Each module is hashed once, just before or after the seed at which it is first seen. The hash counts only if the file is
older than the look before, at which the module was not imported yet.
"""

from __future__ import annotations

import importlib
import json
import os
import pickle
import sys
import threading
import time
import zlib
from collections.abc import Callable
from functools import cache
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Final

from rafttest.seeds.fingerprint import Code, hash_of, imported_modules, is_installed, portable_file, site_packages_of

_UNKNOWN: Final = "unknown"
"""Stands for the hash of a file that may have changed since its import."""
_ATTRIBUTE: Final = "rafttest_imports"
"""Where an exception of a seed carries the report."""
_NAMED_MODULES: Final = 3
WAY_OUT: Final = "Give every worker the same pyraft and the same modules as this command, and restart the workers."


class _Imports:
    """The modules that this process has imported."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._looked_at: float | None = None
        self._hashes: dict[str, tuple[str, bool]] = {}
        """For each module, its hash and whether it is installed. It outlasts a reload, as old references do."""
        self._seen: set[str] = set()
        self._report = b""

    def report(self) -> bytes:
        """Hash the new modules, and return all hashes. They travel with each result, so they are compressed."""
        with self._lock:
            if self._looked_at is None:
                self._looked_at = _start_of_process()
            now, count, installed_at = time.time(), len(self._seen), cache(_last_install)
            for name, spec in imported_modules(self._seen):
                self._seen.add(name)
                if (file := portable_file(name, spec)) is not None:
                    found = hash_of(spec, file)
                    is_known = _changed_at(spec, file, installed_at) <= self._looked_at
                    self._hashes[name] = (found if is_known else _UNKNOWN, is_installed(file))
            self._looked_at = now
            if len(self._seen) != count:
                self._report = zlib.compress(json.dumps(self._hashes).encode())
            return self._report


def _start_of_process() -> float:
    psutil = importlib.import_module("psutil")  # `distributed` needs it.
    start: float = psutil.Process().create_time()
    if sys.platform == "linux":  # There psutil rounds the time of the boot down to a second, and the rest to a tick.
        start += time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) - psutil.boot_time()
        start += 1 / os.sysconf("SC_CLK_TCK")
    return start


def _changed_at(spec: ModuleSpec, file: str, installed_at: Callable[[Path], float]) -> float:
    path = getattr(spec.loader, "archive", file)
    try:
        status, folder = os.stat(path), os.stat(os.path.dirname(path) or ".")
    except OSError:
        return float("inf")
    if sys.platform == "win32":
        return status.st_mtime
    if status.st_nlink > 1 and (environment := site_packages_of(path)):
        # uv links one file into many environments, and each link sets its ctime. An install that replaces the file
        # marks its folder, as does a new __pycache__, and it also writes a distribution's metadata.
        return min(status.st_ctime, max(status.st_mtime, min(folder.st_mtime, installed_at(environment))))
    return status.st_ctime  # A copy can keep the time of modification.


def _last_install(environment: Path) -> float:
    try:
        return max((one.stat().st_ctime for one in environment.glob("*.dist-info")), default=float("inf"))
    except OSError:  # An install is under way.
        return float("inf")


_IMPORTS: Final = _Imports()


class _Task:
    def __init__(self, call: bytes) -> None:
        self._call = call

    def __reduce__(self) -> tuple[object, tuple[bytes]]:
        return _run_and_report, (self._call,)


def as_task(call: Callable[[], object]) -> bytes:
    """Return a pickle whose loading runs `call`, and gives its result with a report for `WorkerCheck`.

    A task that Dask itself cannot load kills the worker. This one only fails if the worker lacks a module.
    """
    return pickle.dumps(_Task(importlib.import_module("distributed.protocol.pickle").dumps(call)))


def _run_and_report(pickled: bytes) -> tuple[object, bytes]:
    _IMPORTS.report()
    call = pickle.loads(pickled)  # noqa: S301
    try:
        result = call()
    except Exception as error:
        vars(error)[_ATTRIBUTE] = _IMPORTS.report()
        raise
    return result, _IMPORTS.report()


def report_of(error: Exception) -> bytes | None:
    """Return the report of the seed that has raised `error`, or None if that comes from elsewhere."""
    return getattr(error, _ATTRIBUTE, None)


class WorkerCheck:
    """Compares the workers' reports with the command's `code`."""

    def __init__(self, code: Code) -> None:
        self._code = code
        self._accepted: set[bytes] = set()

    def check(self, report: bytes) -> None:
        """Raise RuntimeError if the worker that has sent `report` has other code."""
        if report in self._accepted:
            return
        hashes = json.loads(zlib.decompress(report))
        others = sorted(name for name, (found, installed) in hashes.items() if self._differs(name, found, installed))
        if others:
            more = f" and {len(others) - _NAMED_MODULES} more" if len(others) > _NAMED_MODULES else ""
            raise RuntimeError(
                "a Dask worker has other code than this command, or code that has changed while the worker ran: "
                f"{', '.join(others[:_NAMED_MODULES])}{more}\n{WAY_OUT}"
            )
        self._accepted.add(report)

    def _differs(self, name: str, found: str, installed: bool) -> bool:
        if (expected := self._code.expected_hash(name)) is not None:
            return found != expected
        return not installed and self._code.lacks(name)  # Dask itself may have imported an optional library.
