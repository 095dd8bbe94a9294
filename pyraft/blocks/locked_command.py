"""Runs a command while a lock is held.

The command gets a session of its own, so that it can be killed together with all that it has started.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from subprocess import DEVNULL, PIPE, Popen
from typing import Final

from pyraft.blocks.holding import Held

_LOOK_SECONDS: Final = 0.05
_GUARD: Final = ("/bin/sh", "-c", 'read group && { read end; kill -s KILL -- "-$group"; }')
"""Reads the id of a process group, and kills that when its input ends, as it does when this process is killed."""


async def run_while_held(lock: Held, command: Sequence[str]) -> int:
    """Run `command` with the token in LOCK_TOKEN, and return its exit status as a shell would.

    Its process group gets this process's signals. It is killed when the command ends, when the lock is lost, when this
    call is cancelled, and when this process is killed. On Windows, only the command itself is killed, and not with this
    process. Call this in the main thread.

    Raises:
        LockLostError: The lock was lost before the command began.
        OSError: The command cannot start.
    """
    environment = {**os.environ, "LOCK_TOKEN": str(lock.token)}
    lock.check()
    with _running(command, environment) as process:
        ending = asyncio.get_running_loop().run_in_executor(None, process.wait)
        while lock.is_held and not ending.done():
            await asyncio.wait([ending], timeout=min(_LOOK_SECONDS, lock.seconds_left))
    return process.returncode if process.returncode >= 0 else 128 - process.returncode


@contextmanager
def _running(command: Sequence[str], environment: Mapping[str, str]) -> Iterator[Popen[bytes]]:
    """Start a command, and kill it after the block. The guard and the handlers come first, so it never runs without."""
    with ExitStack() as stack:
        if sys.platform == "win32":
            process = stack.enter_context(Popen(command, env=environment))
            stack.callback(process.kill)
        else:

            def send(number: int) -> None:
                with suppress(ProcessLookupError, PermissionError):  # All have ended; macOS raises the latter.
                    if number != signal.SIGTSTP:  # Ctrl-Z would stop the renewals, and not the command.
                        os.killpg(process.pid, number)

            def tell_guard() -> None:
                assert guard.stdin is not None
                os.write(guard.stdin.fileno(), b"%d\n" % os.getpid())

            # A handler of the event loop would replace the caller's own, which cannot be put back.
            soon = asyncio.get_running_loop().call_soon_threadsafe
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP):
                if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
                    before = signal.signal(number, lambda received, _: soon(send, received))
                    stack.callback(signal.signal, number, before)
            guard = Popen(_GUARD, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True)
            stack.enter_context(guard)
            process = Popen(command, env=environment, start_new_session=True, preexec_fn=tell_guard)  # noqa: PLW1509
            stack.enter_context(process)
            stack.callback(send, signal.SIGKILL)
        yield process
