"""Processes of `python -m examples.own_loop` on loopback, and an HTTP client for them."""

import re
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from waiting import SECONDS, blocking_until

import examples.own_loop
from pyraft.processes import free_ports

SOURCE = Path(examples.own_loop.__file__).parent


class Processes:
    """Nodes 1 to `size` create the cluster. One more can join it."""

    def __init__(self, directory, size, *flags):
        self.directory = directory
        self.size = size
        self.flags = flags
        ports = free_ports(2 * (size + 1))
        self.http_ports = dict(enumerate(ports[::2], 1))
        self.raft_ports = dict(enumerate(ports[1::2], 1))
        self.running = {}
        self.have_run = set()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill(*self.running)
        logs = "".join(f"-- node {id}\n{self.log(id)}" for id in self.http_ports)
        print(logs)
        assert "Traceback" not in logs

    def url(self, id):
        return f"http://127.0.0.1:{self.raft_ports[id]}"

    def log(self, id):
        path = self.directory / f"{id}.log"
        return path.read_text() if path.exists() else ""

    def spawn(self, id, *flags, first_start=None, module="examples.own_loop", cwd=SOURCE.parents[1]):
        """By default, only the first process of each node gets `--first-start`."""
        cluster = ",".join(map(self.url, range(1, max(id, self.size) + 1)))
        command = [sys.executable, "-m", module, "--id", id, "--cluster", cluster, "--port", self.http_ports[id]]
        command += ["--data-dir", self.directory / f"data-{id}", *self.flags, *flags]
        if id not in self.have_run if first_start is None else first_start:
            command.append("--first-start")
        self.have_run.add(id)
        if id > self.size:
            command.append("--join")
        with (self.directory / f"{id}.log").open("a") as log:
            self.running[id] = subprocess.Popen(list(map(str, command)), cwd=cwd, stdout=log, stderr=log)

    def start(self, *ids, **options):
        def starts():
            return sum(self.log(id).count("serves on 127.0.0.1") for id in ids)

        expected = starts() + len(ids)
        for id in ids:
            self.spawn(id, **options)
        self.until(lambda: starts() == expected)

    def kill(self, *ids):
        for id in ids:
            self.running[id].kill()
        for id in ids:
            self.exit_code(id)

    def exit_code(self, id):
        self.running[id].wait(SECONDS)
        return self.running.pop(id).returncode

    def until(self, condition):
        def check():
            assert not [id for id, process in self.running.items() if process.poll()]

        return blocking_until(condition, check=check)

    def leader(self):
        """Return the node that has won the latest election."""
        wins = [
            (int(term), id) for id in self.http_ports for term in re.findall(r": leader at term (\d+)", self.log(id))
        ]
        return max(wins)[1]

    def request_once(self, id, method, path, body=None, key=None, timeout=SECONDS):
        with closing(HTTPConnection("127.0.0.1", self.http_ports[id], timeout=timeout)) as connection:
            connection.request(method, path, body, {"Idempotency-Key": key} if key else {})
            response = connection.getresponse()
            return response.status, response.read()

    def request(self, *arguments, **options):
        """Return the status and the body of the first answer that a quorum has given."""

        def attempt():
            status, body = self.request_once(*arguments, **options)
            return status not in (503, 504) and (status, body)

        return self.until(attempt)
