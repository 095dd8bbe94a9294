"""examples/raftexample/operating.md, with real processes, while a client writes.

Each section begins just after a drawn node, perhaps the leader, was paused during some writes. Commands that change
something are killed after a drawn time, and typed again. STORE_SEEDS=20 runs more seeds.
"""

import http.client
import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import closing, suppress
from itertools import count, groupby
from random import Random

import pytest
from code_blocks import blocks_of, code_of
from manual import DOCS
from waiting import blocking_until

from pyraft.processes import free_ports

PAGE = DOCS.parent / "examples" / "raftexample" / "operating.md"
CHANGING = re.compile(r"^.* ctl (replace|add|upgrade|recover|backup)\b.*$", re.MULTILINE)
BACK_UP, RESTORE = (code_of(PAGE, title) for title in ("Back up", "Restore"))
GROW = """
raftexample serve --id 5 --join http://127.0.0.1:9024 --listen http://127.0.0.1:9025 --port 9125 &
raftexample ctl add 5 http://127.0.0.1:9025
"""
SECONDS = 240


def ask(port, method, path, seconds):
    """Return the status of the answer; 0 if there is none."""
    with (
        suppress(OSError, http.client.HTTPException),
        closing(http.client.HTTPConnection("127.0.0.1", port, timeout=seconds)) as connection,
    ):
        connection.request(method, path, b"value" if method == "PUT" else None)
        return connection.getresponse().status
    return 0


class Terminal:
    """One bash, into which the page is typed."""

    def __init__(self, directory, random):
        self.directory, self.random = directory, random
        self.ports = {}
        """Where each node serves clients."""
        names = sorted({*re.findall(r"\b9[01]\d\d\b", PAGE.read_text() + GROW)})
        self._free = dict(zip(names, count(free_ports(len(names))[0]), strict=False))
        (directory / "bin").mkdir()
        for name, module in (("raftexample", "examples.raftexample"), ("pyraft", "pyraft")):
            (directory / "bin" / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" -m {module} "$@"\n')
            (directory / "bin" / name).chmod(0o755)
        with (directory / "log").open("wb") as log:
            self._shell = subprocess.Popen(
                ["bash", "-ex"],
                cwd=directory,
                env={**os.environ, "PYTHONPATH": str(DOCS.parent), "PATH": f"{directory}/bin:{os.environ['PATH']}"},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                text=True,
                start_new_session=True,
            )

    def type(self, text):
        text = re.sub(r"\b9[01]\d\d\b", lambda found: str(self._free[found[0]]), text)
        text = CHANGING.sub(lambda line: f"{self._killed(line[0])}\n{line[0]}", text)
        text = text.replace(" serve ", " serve --tick-ms 50 ").replace(" ctl ", " ctl --timeout 120 ")
        text = re.sub(r"^(kill -9 (.*))$", r"\1; wait \2 || true", text, flags=re.MULTILINE)
        done = self.directory / "done"
        done.unlink(missing_ok=True)
        self._shell.stdin.write(f"{{\n{text}\n}} </dev/null\ntouch done\n")
        self._shell.stdin.flush()
        blocking_until(lambda: done.exists() or self._shell.poll() is not None, seconds=SECONDS)
        assert done.exists(), (self.directory / "log").read_text()[-5000:]
        ports = self.ports | {int(id): int(port) for id, port in re.findall(r"--id (\d+) .*--port (\d+)", text)}
        lost = re.findall(r"NODE(\d+)", " ".join(re.findall(r"^kill -9 .*", text, re.MULTILINE)))
        lost += re.findall(r" remove (\d+)", text)
        self.ports = {id: port for id, port in ports.items() if str(id) not in lost}

    def restore(self):
        """Start a store from the backup, and return its port for clients."""
        ports = self.ports
        self.type(RESTORE)
        self.ports = ports
        return self._free[re.search(r"--port (\d+)", RESTORE)[1]]

    def _killed(self, line):
        return f"{line} & sleep {self.random.uniform(0.2, 1.2):.2f}; kill -KILL $! || true; wait $! || true"

    def close(self):
        os.killpg(self._shell.pid, signal.SIGKILL)  # the shell, and the nodes that it has started
        self._shell.communicate()


class Writer:
    """Puts new keys through all nodes, and remembers those that were acknowledged."""

    def __init__(self, terminal):
        self.keys = []
        self._terminal = terminal
        self._numbers = count()
        self._stop = threading.Event()

    def __enter__(self):
        self._stop.clear()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join()

    def _run(self):
        while not self._stop.wait(0.1):
            number, ports = next(self._numbers), list(self._terminal.ports.values())
            if ask(ports[number % len(ports)], "PUT", f"/key-{number}", 1) == 204:
                self.keys.append(f"key-{number}")


def let_one_lag(terminal, writer):
    id, goal = terminal.random.choice(sorted(terminal.ports)), len(writer.keys) + 3
    terminal.type(f"kill -STOP $NODE{id}")
    blocking_until(lambda: len(writer.keys) >= goal, seconds=SECONDS)
    terminal.type(f"kill -CONT $NODE{id}")


def present(port, keys, query=""):
    """Return those of the keys that a node has."""
    answers = {}

    def is_answered():
        answers.update({key: ask(port, "GET", f"/{key}{query}", 30) for key in keys if answers.get(key) != 200})
        return {*answers.values()} <= {200, 404}

    blocking_until(is_answered, seconds=SECONDS)
    return [key for key in keys if answers[key] == 200]


def back_up_and_restore(terminal, writer):
    with writer:
        let_one_lag(terminal, writer)
        required = list(writer.keys)
        terminal.type(BACK_UP)
    assert present(terminal.restore(), required) == required
    terminal.type("kill $RESTORED")


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("seed", range(int(os.environ.get("STORE_SEEDS", "1"))))
def test_no_procedure_of_the_operating_guide_loses_a_write(seed, tmp_path):
    by_heading = groupby(blocks_of(PAGE, "sh"), lambda block: block.heading)
    start, _backup, *sections, recovery = ([block.code for block in blocks] for _, blocks in by_heading)
    with closing(Terminal(tmp_path, Random(seed))) as terminal:
        terminal.type("".join(start))
        writer = Writer(terminal)
        back_up_and_restore(terminal, writer)
        for typed in sections:
            with writer:
                let_one_lag(terminal, writer)
                for block in typed:
                    terminal.type(block)
            assert present(terminal.random.choice(sorted(terminal.ports.values())), writer.keys) == writer.keys
        with writer:
            let_one_lag(terminal, writer)
            terminal.type(recovery[0])
        (survivor,) = terminal.ports.values()
        required = present(survivor, writer.keys, "?max_age=inf")
        assert required
        writer.keys.clear()
        with writer:
            for block in (*recovery[1:], GROW):
                terminal.type(block)
        for port in terminal.ports.values():
            assert present(port, required + writer.keys) == required + writer.keys
