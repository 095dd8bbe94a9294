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
from pyraft.util.command import run_command

_COMMANDS: Final = {
    "replay": "run traces or recordings and compare their outputs",
    "compare": "run trace files through etcd/raft, the Go library",
    "sim": "simulate clusters with faults and check every step",
    "sim-host": "run real hosts with simulated faults",
    "sim-loop": "run your own Ready loop with simulated faults",
    "storage": "check a storage of your own",
    "view": "show a trace, a seed or a recording in a browser",
}


def _parser(arguments: Sequence[str]) -> argparse.ArgumentParser:
    """Import only the command that is asked for, since the simulators take longer to import than a replay takes."""
    parser = argparse.ArgumentParser(
        prog="rafttest", description="Test Raft clusters with traces, recordings and simulators."
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    chosen = next((word for word in arguments if word in _COMMANDS), None)
    for name, summary in _COMMANDS.items():
        command = commands.add_parser(name, help=summary)
        if name == chosen:
            module = importlib.import_module(f"rafttest.cli.{name.replace('-', '_')}")
            command.description = module.__doc__
            module.configure(command)
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command; return the exit code."""
    arguments = sys.argv[1:] if arguments is None else arguments
    options = _parser(arguments).parse_args(arguments)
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
