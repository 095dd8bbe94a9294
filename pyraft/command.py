"""What the commands `pyraft`, `rafttest`, `raftexample` and `shardkv` share: how they start, and what they need."""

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
    """Return the end of a sentence, "needs ...", for an import that failed for want of an extra or of POSIX.

    `extra`: the one to name, where several have the module. Raises `error` if it has another cause.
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
    """Return what a user types to run the command of `package`: the installed script, if that is what runs."""
    script = Path(sys.argv[0])
    if script.name == package.rpartition(".")[2]:
        return shlex.quote(str(script))
    return shlex.join([sys.executable, "-m", package])
