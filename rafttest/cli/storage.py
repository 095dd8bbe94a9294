"""`python -m rafttest storage module:open`: check the invariants of your own log store or Storage.

`open` is a module-level function. It receives a directory (a Path), which may not exist yet, and opens the store in it,
as the same node each time. With --core it takes no arguments and returns an empty `rafttest.storage.WrittenStorage`.

First Hypothesis writes to stores and compares them with a model. Then the store is opened on the files that a power
failure may leave. The exit code is 0 if all invariants hold and 1 if one is violated. It is 2 for invalid arguments, or
if power failures could not be simulated.
"""

from __future__ import annotations

import argparse

_DEFAULT_STATES = 20_000
_DEFAULT_EXAMPLES = 100


def add_parser(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add `storage` to the command line."""
    parser = commands.add_parser("storage", help="check a storage of your own", description=__doc__)
    parser.set_defaults(run=run)
    add = parser.add_argument
    add(
        "target",
        metavar="module:open",
        help="the function that opens the store, as module:function or file.py:function",
    )
    add("--core", action="store_true", help="check a Storage for the core instead of a log store for a host")
    add(
        "--states",
        type=int,
        default=_DEFAULT_STATES,
        help=f"number of simulated power failures, or 0 for none (default: {_DEFAULT_STATES})",
    )
    add(
        "--examples",
        type=int,
        default=_DEFAULT_EXAMPLES,
        help=f"number of examples that Hypothesis generates (default: {_DEFAULT_EXAMPLES})",
    )
    add(
        "--journal",
        action="store_true",
        help="assume that directory changes reach the disk in order, as on ext4 and XFS",
    )
    add("--seed", type=int, default=0, help="seed of the random writes that the power failures interrupt (default: 0)")


def run(options: argparse.Namespace) -> int:
    """Check what the command line names; return the exit code."""
    from rafttest.storage import command  # here: it needs the host, which does not run everywhere

    return command.run(options)
