"""Startup code and dependency checks shared by the commands `pyraft`, `rafttest`, `raftexample` and `shardkv`."""

from __future__ import annotations

import importlib
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

__all__ = ["command_line", "import_root", "run_command", "what_is_missing"]

EXTRAS: Final = {
    "aiohttp": "examples",
    "cryptography": "examples",
    "prometheus_client": "examples",
    "distributed": "dask",
    "grpc": "grpc",
    "hypothesis": "test",
    "msgspec": "service",
    "rocksdict": "rocksdb",
    "uvloop": "fast",
}
"""For each optional module, the extra that installs it."""

_POSIX_MODULES: Final = ("fcntl", "resource")


def what_is_missing(error: ModuleNotFoundError, extra: str = "") -> str:
    """Return a phrase "needs ..." that explains an import error caused by a missing extra or a non-POSIX system.

    `extra` is the extra to suggest if several provide the module. Re-raises `error` if it has any other cause.
    """
    module = (error.name or "").partition(".")[0]
    if module in EXTRAS:
        extra = extra or EXTRAS[module]
        return f"needs the extra `{extra}` ({module} is missing): pip install 'pyraft-core[{extra}]'"
    if module in _POSIX_MODULES:
        return "needs a POSIX system, such as Linux or macOS; on Windows, use WSL"
    raise error


def run_command(name: str, main: Callable[[list[str]], int]) -> int:
    """Call `main` with the command-line arguments, and return its exit code.

    If the command needs an optional dependency or a POSIX module that is missing, print a one-line error that begins
    with `name`, and return 2.
    """
    try:
        return main(sys.argv[1:])
    except ModuleNotFoundError as error:
        print(f"{name}: this {what_is_missing(error)}", file=sys.stderr)
        return 2


def import_root(package: str) -> Path:
    """Return the directory in which `python -m package` finds the same code as this process."""
    return Path(importlib.import_module(package.partition(".")[0]).__path__[0]).parent


def command_line(package: str) -> str:
    """Return the shell command that runs `package`: the installed script if that is running, else `python -m`."""
    script = Path(sys.argv[0])
    if script.name == package.rpartition(".")[2]:
        return shlex.quote(str(script))
    return shlex.join([sys.executable, "-m", package])
