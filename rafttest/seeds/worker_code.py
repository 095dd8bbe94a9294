"""Tells which code a Dask worker has imported. A worker outlives edits, so its files alone do not say that.

Each module is hashed once, just before or after the seed at which it is first seen. The hash counts only if the file is
older than the look before, at which the module was not imported yet.
"""

from __future__ import annotations

import csv
import importlib
import json
import os
import pickle
import sys
import threading
import time
import zlib
from base64 import urlsafe_b64encode
from collections.abc import Callable
from functools import cache
from hashlib import sha256
from importlib.machinery import ModuleSpec
from math import inf
from pathlib import Path
from typing import Final

from rafttest.seeds.fingerprint import Code, hash_of, imported_modules, is_installed, portable_file, site_packages_of

_UNKNOWN: Final = "unknown"
"""Stands for the hash of a file that may have changed since its import."""

_Installed = dict[tuple[str, ...], float]
"""When the files of an environment were installed, by their paths and hashes as a distribution's RECORD has them."""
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
            now, count, installed = time.time(), len(self._seen), cache(_read_records)
            for name, spec in imported_modules(self._seen):
                self._seen.add(name)
                if (file := portable_file(name, spec)) is not None:
                    found = hash_of(spec, file)
                    is_known = _is_older(spec, file, self._looked_at, installed)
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


def _is_older(spec: ModuleSpec, file: str, moment: float, installed: Callable[[Path], _Installed]) -> bool:
    path = Path(getattr(spec.loader, "archive", file))
    try:
        status = path.stat()
        # A copy can keep the time of modification, but Windows has no other.
        if (status.st_mtime if sys.platform == "win32" else status.st_ctime) <= moment:
            return True
        # uv links one file into many environments, and each link sets its ctime.
        if status.st_nlink == 1 or status.st_mtime > moment or not (environment := site_packages_of(str(path))):
            return False
        if path.parent.stat().st_mtime <= moment:  # A replacement would have marked the folder.
            return True
        # A new __pycache__ marks it too, so ask the installer's records.
        digest = urlsafe_b64encode(sha256(path.read_bytes()).digest()).rstrip(b"=").decode()
        return installed(environment).get((path.relative_to(environment).as_posix(), f"sha256={digest}"), inf) <= moment
    except OSError:  # It is gone, or an install is under way.
        return False


def _read_records(environment: Path) -> _Installed:
    installed = {}
    for record in environment.glob("*.dist-info/RECORD"):
        installed_at = record.parent.stat().st_ctime
        for row in csv.reader(record.read_text(encoding="utf-8", errors="replace").splitlines()):
            installed[tuple(row[:2])] = installed_at
    return installed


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
