"""Runs a command while a lock is held, for `ctl lock` and `examples.lock`.

The command gets a session of its own, so that it can be killed together with all that it has started.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from subprocess import DEVNULL, PIPE, Popen
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pyraft.blocks import Held

_LOOK_SECONDS: Final = 0.05


async def run_while_held(lock: Held, command: Sequence[str]) -> int:
    """Run `command` with the token in LOCK_TOKEN, and return its exit status as a shell would.

    Its process group gets this process's signals. It is killed when the command ends, when the lock is lost, when this
    call is cancelled, and when this process is killed. Raises OSError if the command cannot start.
    """
    environment = {**os.environ, "LOCK_TOKEN": str(lock.token)}
    lock.check()
    with Popen(command, env=environment, start_new_session=True) as process, _guarded(process):
        ending = asyncio.get_running_loop().run_in_executor(None, process.wait)
        while lock.is_held and not ending.done():
            await asyncio.wait([ending], timeout=min(_LOOK_SECONDS, lock.seconds_left))
    return process.returncode if process.returncode >= 0 else 128 - process.returncode


@contextmanager
def _guarded(process: Popen[bytes]) -> Iterator[None]:
    """Pass signals on to the group of `process`, and kill it after this block, or when this process is killed."""
    with ExitStack() as stack:
        if sys.platform == "win32":
            stack.callback(process.kill)
        else:

            def send(number: int) -> None:
                with suppress(ProcessLookupError, PermissionError):  # All have ended; macOS raises the latter.
                    if number != signal.SIGTSTP:  # Ctrl-Z would stop the renewals, and not the command.
                        os.killpg(process.pid, number)

            stack.callback(send, signal.SIGKILL)
            loop = asyncio.get_running_loop()
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP):
                if (before := signal.getsignal(number)) is not signal.SIG_IGN:  # as under nohup
                    loop.add_signal_handler(number, send, number)
                    stack.callback(signal.signal, number, before)
                    stack.callback(loop.remove_signal_handler, number)
            at_end_of_input = ["/bin/sh", "-c", f"read line; kill -s KILL -- -{process.pid}"]
            stack.enter_context(
                Popen(at_end_of_input, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, start_new_session=True)
            )
        yield
