"""The command `pyraft`. Alone, it says what is installed; it has the subcommands of `pyraft.host` and COMMANDS."""

import importlib
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pyraft
from pyraft.command import run_command

COMMANDS: Final[tuple[str, ...]] = ("pyraft.admin.commands", "pyraft.admin.secret_commands", "pyraft.serve_command")
"""Modules with a function `add_commands(subparsers)`. They must load without any extra."""


def main(arguments: Sequence[str] = ()) -> int:
    """Run a subcommand, or print the version, the build and the place; return the exit code."""
    if arguments and list(arguments) != ["--version"]:
        offline = importlib.import_module("pyraft.host.__main__")  # needs POSIX
        code: int = offline.main(list(arguments), [importlib.import_module(name).add_commands for name in COMMANDS])
        return code
    build = "compiled" if pyraft.COMPILED else "pure Python"
    version = sys.version_info
    python = f"Python {version.major}.{version.minor}.{version.micro}"
    folder = Path(pyraft.__file__).parent
    print(f"pyraft {pyraft.__version__}, {build}, {python}, in {folder}")
    if not pyraft.COMPILED:
        print(f"The core is interpreted: {_why_interpreted(folder)}")
    return 0


def _why_interpreted(folder: Path) -> str:
    try:
        return (folder / "why_interpreted.txt").read_text(encoding="utf-8").strip()  # written by setup.py
    except FileNotFoundError:
        return "this is the source of a checkout, and not an installed build."


def cli() -> int:
    """Be the installed command."""
    return run_command("pyraft", main)


if __name__ == "__main__":
    sys.exit(cli())
