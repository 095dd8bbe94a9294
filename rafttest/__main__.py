"""The command line of the test kit: `rafttest COMMAND ...`; each command is a module of its own."""

from __future__ import annotations

import argparse
import errno
import gc
import importlib
import io
import os
import sys
from collections.abc import Callable, Sequence
from typing import Final

from pyraft.user_input import InputError
from pyraft.util.command import run_command, what_is_missing

_COMMANDS: Final = ("replay", "compare", "sim", "sim-host", "sim-loop", "storage", "view")


def _parser(first: str) -> argparse.ArgumentParser:
    """Build the parser for the command `first` only, to avoid needless imports. If `first` is unknown, add all
    commands.
    """
    parser = argparse.ArgumentParser(
        prog="rafttest", description="Test Raft clusters with traces, recordings and simulators."
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    for name in [first] if first in _COMMANDS else _COMMANDS:
        try:
            importlib.import_module(f"rafttest.cli.{name.replace('-', '_')}").add_parser(commands)
        except ModuleNotFoundError as error:
            if name == first:
                raise
            commands.add_parser(name, help=what_is_missing(error))
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; return the exit code."""
    arguments = sys.argv[1:] if arguments is None else arguments
    options = _parser(arguments[0] if arguments else "").parse_args(arguments)
    run: Callable[[argparse.Namespace], int] = options.run
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Paths and traces may contain characters that the terminal cannot encode.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        code = run(options)
        sys.stdout.flush()
    except OSError as error:
        if not _is_broken_pipe(error):
            raise
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    except InputError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    return code


def _is_broken_pipe(error: OSError) -> bool:
    """Return True if the reader of stdout, such as `head`, has closed the pipe. Windows reports that as EINVAL."""
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        return error.filename is None and getattr(error, "winerror", None) is None
    return isinstance(error, BrokenPipeError)


def cli() -> int:
    """Run the `rafttest` console script, and return its exit code."""
    # Make the current directory importable, for arguments such as `--machine bank:Bank`. It goes last so that its files
    # cannot shadow a library.
    sys.path.append("")
    gc.freeze()  # The last collection, at exit, would be a twentieth of a short replay.
    return run_command("rafttest", main)


if __name__ == "__main__":
    sys.exit(cli())
