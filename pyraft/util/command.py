"""Startup code and dependency checks shared by the commands `pyraft`, `rafttest`, `raftexample` and `shardkv`."""

from __future__ import annotations

import importlib
import io
import re
import shlex
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeVar

__all__ = [
    "can_be_pasted",
    "command_line",
    "import_root",
    "run_command",
    "run_main",
    "shell_lines",
    "shell_word",
    "shell_word_or",
    "what_is_missing",
]

T = TypeVar("T")

EXTRAS: Final = {
    "aiohttp": "examples",
    "cryptography": "examples",
    "httptools": "examples",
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

_SPECIAL_TO_CMD: Final = r'"|%.*%|!.*!'
"""What ends double quotes in cmd, or is expanded inside them."""
_SPECIAL_TO_POWERSHELL: Final = r'[`"\u201c\u201d\u201e]|\$(?![\\ ]|\Z)'
"""The same for PowerShell, which accepts typographic quotes too."""


def what_is_missing(error: ModuleNotFoundError, extra: str = "") -> str:
    """Return a phrase "needs ..." that explains an import error caused by a missing extra or a non-POSIX system.

    `extra` is the extra to suggest if several provide the module. Re-raises `error` if it has any other cause.
    """
    module = (error.name or "").partition(".")[0]
    if module in EXTRAS:
        extra = extra or EXTRAS[module]
        requirement = shell_word(f"pyraft-core[{extra}]")
        return f"needs the extra `{extra}` ({module} is missing): pip install {requirement}"
    if module in _POSIX_MODULES:
        return "needs a POSIX system, such as Linux or macOS; on Windows, use WSL"
    raise error


def run_command(name: str, main: Callable[[list[str]], int]) -> int:
    """Call `main` with the command-line arguments, and return its exit code.

    If the command needs an optional dependency or a POSIX module that is missing, print a one-line error that begins
    with `name`, and return 2. On Windows, output to a file or a pipe is in UTF-8.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # A code page lacks most letters.
            stream.reconfigure(encoding="utf-8" if sys.platform == "win32" else None, errors="backslashreplace")
    try:
        return main(sys.argv[1:])
    except ModuleNotFoundError as error:
        print(f"{name}: this {what_is_missing(error)}", file=sys.stderr)
        return 2


def run_main(main: Coroutine[Any, Any, T], loop_factory: Callable[[], Any] | None = None) -> T:
    """Like `asyncio.run`, which needs a new thread to end, and loses the outcome of `main` if it gets none."""
    import asyncio  # Commands without an event loop start sooner.

    if asyncio._get_running_loop() is not None:  # nest_asyncio, as in a notebook, replaces only `asyncio.run`.
        return asyncio.run(main)
    runner = asyncio.Runner(loop_factory=loop_factory)
    try:
        return runner.run(main)
    finally:
        with suppress(RuntimeError):  # The loop is closed anyway, and the interpreter's exit waits for its threads.
            runner.close()


def import_root(package: str) -> Path:
    """Return the directory in which `python -m package` finds the same code as this process."""
    return Path(importlib.import_module(package.partition(".")[0]).__path__[0]).parent


def command_line(package: str) -> str:
    """Return the shell command that runs `package`: the installed script if that is running, else `python -m`."""
    script = Path(sys.argv[0])
    if script.name.removesuffix(".exe") == package.rpartition(".")[2]:
        return shell_word(str(script))
    return f"{shell_word(sys.executable)} -m {shell_word(package)}"


def shell_word(text: str) -> str:
    """Quote `text`, such as a path, as one word of a command that is printed for the user.

    Quotes do not protect every text. For one that the user has not typed, use `can_be_pasted` or `shell_word_or`.
    """
    if sys.platform == "win32":
        return text if re.fullmatch(r"[\w:./\\-]+", text) else f'"{text}"'
    return shlex.quote(text)


def can_be_pasted(*texts: str) -> bool:
    """Return whether a printed command with `shell_word` of each text passes them on unchanged when it is pasted.

    On Windows this must hold in both cmd and PowerShell, whose escapes differ.
    """
    line = " ".join(texts)  # For cmd, the name of a variable may begin in one word and end in another.
    if sys.platform == "win32":
        escapes_its_quote = any(shell_word(text).endswith('\\"') for text in texts)
        if escapes_its_quote or re.search(f"{_SPECIAL_TO_CMD}|{_SPECIAL_TO_POWERSHELL}", line):
            return False
    return line.isprintable()


def shell_word_or(text: str, placeholder: str) -> str:
    """Return `shell_word(text)` if that can be pasted, and otherwise `placeholder`, for the user to fill in."""
    return shell_word(text) if can_be_pasted(text) else placeholder


def shell_lines(variables: Mapping[str, str], commands: Sequence[str] = ()) -> list[str]:
    """Return the lines that a user pastes to set environment `variables`, and then to run `commands`.

    On Windows, they come once for cmd and once for PowerShell, each under a heading. If a value cannot be pasted
    there, the only line says so.
    """
    if sys.platform == "win32":
        for name, value in variables.items():
            if not value.isprintable() or re.search(_SPECIAL_TO_CMD, value):
                return [f"# No commands are shown, because the value of {name} cannot be quoted."]
        literals = {name: re.sub(r"(['\u2018-\u201b])", r"\1\1", value) for name, value in variables.items()}
        return [
            "In cmd:",
            *(f'    set "{name}={value}"' for name, value in variables.items()),
            *(f"    {command}" for command in commands),
            "In PowerShell:",
            *(f"    $env:{name} = '{literal}'" for name, literal in literals.items()),
            *(f"    & {command}" for command in commands),
        ]
    return [*(f"export {name}={shlex.quote(value)}" for name, value in variables.items()), *commands]
