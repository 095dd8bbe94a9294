"""A lock service: `python -m examples.lock server --id 1`, and `... run NAME COMMAND...` under the lock NAME."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from argparse import REMAINDER, ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from subprocess import DEVNULL, PIPE, Popen

from examples.counter.client import RefusedError
from examples.counter.options import (
    CANNOT_START,
    add_client_options,
    add_server_options,
    errors_in_a_line,
    host_options,
)
from examples.counter.server import run_server
from examples.lock.client import Lock, LockClient
from examples.lock.server import run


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


async def run_while_held(lock: Lock, command: list[str]) -> int:
    """Run `command` until it ends, the lock is lost, or this process is told to stop; return its exit code.

    The command gets a session of its own, so that it can be killed together with all that it has started.
    """
    signals = note_signals()
    environment = {**os.environ, "LOCK_TOKEN": str(lock.token)}
    process = await asyncio.create_subprocess_exec(*command, env=environment, start_new_session=True)
    ended = asyncio.create_task(process.wait())
    try:
        with guarded(process.pid):
            while lock.is_held and not ended.done() and not signals:
                await asyncio.wait({ended}, timeout=0.1)
    finally:
        with suppress(ProcessLookupError, PermissionError):  # All have ended; macOS raises the latter for zombies.
            if sys.platform == "win32":
                process.kill()
            else:
                os.killpg(process.pid, signal.SIGKILL)
    code = await ended
    return 128 + signals[0] if signals else code


@contextmanager
def guarded(group: int) -> Iterator[None]:
    """Have a shell kill a process group when its input ends: after this block, or when this process is killed."""
    if sys.platform == "win32":
        yield
    else:
        command = ["/bin/sh", "-c", f"read line; kill -s KILL -- -{group}"]
        with Popen(command, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True):
            yield


def note_signals() -> list[int]:
    """Return a list that receives the signals which would end this process, but not the command in its session."""
    signals: list[int] = []
    if sys.platform != "win32":
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
                loop.add_signal_handler(number, signals.append, number)
        loop.add_signal_handler(signal.SIGTSTP, lambda: None)  # Ctrl-Z would stop the renewals, and not the command.
    return signals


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
        with errors_in_a_line("lock", RefusedError, TimeoutError, FileNotFoundError):
            sys.exit(asyncio.run(run_locked(given)))
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    with suppress(KeyboardInterrupt), errors_in_a_line("lock", *CANNOT_START):
        run_server(run(host_options(given, "lock")))
