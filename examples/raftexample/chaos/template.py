"""A fork server (the "template"): a process that imports the node's modules once and forks new nodes.

Loading Python and the modules costs a second of CPU time per node, and a run kills hundreds. Forked nodes behave like
separately started ones: they are independent processes and share no open files with the template.

    {"arguments": [...], "log": "node-1.log", "environment": {}}    to its stdin: start a node with these arguments
    started PID | ended PID CODE                                    from its stdout
"""

from __future__ import annotations

import gc
import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Final

from .cluster_processes import SOURCE

_STARTED: Final = "started"
_LOOK_AGAIN_SECONDS: Final = 0.005


class Copy:
    """A forked node, with an interface like `subprocess.Popen`."""

    def __init__(self, template: Template, pid: int) -> None:
        self.pid = pid
        self._template = template

    def poll(self) -> int | None:
        """Return the exit code, None while it runs."""
        return self._template.code(self.pid)

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the process to exit and return its exit code. Raises TimeoutExpired."""
        deadline = time.monotonic() + timeout if timeout is not None else float("inf")
        while (code := self.poll()) is None:
            if time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(f"node with the process id {self.pid}", timeout or 0.0)
            time.sleep(_LOOK_AGAIN_SECONDS)
        return code

    def send_signal(self, sig: int) -> None:
        """Send a signal, unless the process has exited."""
        if self.poll() is None:
            os.kill(self.pid, sig)

    def kill(self) -> None:
        """Send SIGKILL."""
        self.send_signal(signal.SIGKILL)


class Template:
    """The parent's handle on the fork server.

    `environment` adds variables for all nodes. `program` holds the Python arguments that make the server call `main`.
    """

    def __init__(
        self,
        environment: Mapping[str, str] | None = None,
        program: Sequence[str] = ("-m", f"{__package__}.template"),
    ) -> None:
        self._process = subprocess.Popen(
            [sys.executable, *program],
            cwd=SOURCE,
            env={**os.environ, **(environment or {})},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        self._codes: dict[int, int] = {}
        """Exit codes of finished nodes, by pid."""
        self._unread = b""

    def __enter__(self) -> Template:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.communicate()

    def start(self, command: Sequence[str], log: Path, environment: Mapping[str, str] | None = None) -> Copy:
        """Fork a node. `command` is its normal command line: interpreter, -m, module, arguments."""
        request = json.dumps({"arguments": command[3:], "log": str(log), "environment": dict(environment or {})})
        assert self._process.stdin is not None
        self._process.stdin.write(request.encode() + b"\n")
        self._process.stdin.flush()
        while True:
            for words in self._read(None):
                if words[0] == _STARTED:
                    return Copy(self, int(words[1]))

    def code(self, pid: int) -> int | None:
        """Return the exit code of a node, None while it runs."""
        self._read(0.0)
        return self._codes.get(pid)

    def _read(self, seconds: float | None) -> list[list[str]]:
        """Read the fork server's output and record exit codes; return each line split into words."""
        assert self._process.stdout is not None
        fd = self._process.stdout.fileno()
        outputs: list[list[str]] = []
        while select.select([fd], [], [], seconds)[0]:
            data = os.read(fd, 1 << 16)
            if not data:
                raise RuntimeError("the template has ended")
            *lines, self._unread = (self._unread + data).split(b"\n")
            for line in lines:
                words = line.decode().split()
                outputs.append(words)
                if words[0] == _STARTED:
                    self._codes.pop(int(words[1]), None)
                else:
                    self._codes[int(words[1])] = int(words[2])
            seconds = 0.0
        return outputs


def main() -> None:
    """Run the fork server until the parent closes stdin or dies, then kill the remaining nodes."""
    from ..server import node

    running: set[int] = set()
    gc.freeze()
    signal.signal(signal.SIGCHLD, lambda *_: running.difference_update(_tell_ends()))
    for line in sys.stdin:
        asked = json.loads(line)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        pid = os.fork()
        if not pid:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
            _become(asked["log"])
            os.environ.update(asked["environment"])
            sys.exit(node.serve(asked["arguments"]))
        running.add(pid)
        os.write(1, f"{_STARTED} {pid}\n".encode())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for pid in running:
        os.kill(pid, signal.SIGKILL)


def _become(log: str) -> None:
    """Start a new session, with stdin from /dev/null and output to `log`."""
    os.setsid()
    nothing = os.open(os.devnull, os.O_RDONLY)
    output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    for target, source in enumerate((nothing, output, output)):
        os.dup2(source, target)
    os.close(nothing)
    os.close(output)


def _tell_ends() -> list[int]:
    """Reap exited nodes, report them on stdout, and return their pids."""
    ended: list[int] = []
    with suppress(ChildProcessError, BrokenPipeError):
        while (found := os.waitpid(-1, os.WNOHANG))[0]:
            ended.append(found[0])
            os.write(1, f"ended {found[0]} {os.waitstatus_to_exitcode(found[1])}\n".encode())
    return ended


if __name__ == "__main__":
    main()
