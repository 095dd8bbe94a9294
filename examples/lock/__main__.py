"""A lock service: `python -m examples.lock server --id 1`, and `... run NAME COMMAND...` under the lock NAME."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from argparse import REMAINDER, ArgumentParser, Namespace
from contextlib import suppress

from examples.counter.client import RefusedError
from examples.counter.options import (
    CANNOT_START,
    add_client_options,
    add_server_options,
    errors_in_a_line,
    host_options,
)
from examples.counter.server import run_server
from examples.lock.client import LockClient
from examples.lock.server import run
from pyraft.blocks import LockLostError, run_while_held


def arguments() -> Namespace:
    parser = ArgumentParser(prog="python -m examples.lock", description=__doc__)
    roles = parser.add_subparsers(dest="role", required=True)
    add_server_options(roles.add_parser("server", help="run one node of the cluster"))
    client = roles.add_parser("run", help="acquire a lock, run a command, release the lock")
    add_client_options(client)
    client.add_argument("--seconds", type=int, default=10, help="the lease, which is renewed (%(default)s)")
    client.add_argument("name", help="of the lock")
    client.add_argument("command", nargs=REMAINDER, help="gets the token in LOCK_TOKEN; killed if the lock is lost")
    given = parser.parse_args()
    if given.role == "run" and not given.command:
        client.error("expected a command to run, got none")
    return given


async def run_locked(given: Namespace) -> int:
    """Run the command while this process has the lock; return its exit code."""
    client = LockClient(given.servers)
    try:
        async with client.locked(given.name, f"process-{os.getpid()}", given.seconds) as lock:
            return await run_while_held(lock, given.command)
    finally:
        client.close()


if __name__ == "__main__":
    given = arguments()
    if given.role == "run":
        with errors_in_a_line("lock", RefusedError, LockLostError, OSError):
            sys.exit(asyncio.run(run_locked(given)))
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    with suppress(KeyboardInterrupt), errors_in_a_line("lock", *CANNOT_START):
        run_server(run(host_options(given, "lock")))
