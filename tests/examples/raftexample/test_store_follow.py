"""Each copy that `BlockingCluster.follow` yields must equal the store at its revision."""

import ast
import shutil
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPException
from itertools import count, takewhile
from random import Random
from urllib.parse import urlsplit

import pytest
from code_blocks import ROOT
from plain_http import ask, lose_history, send, write
from processes import QUICK
from waiting import blocking_until

from examples.raftexample.chaos.cluster_processes import ClusterProcesses
from pyraft.processes import free_ports

ODD = [b" a b", b"%41", b"+1", b"10:00+01", b"a&b=c#d", b"line\nbreak", "größe\u2028".encode(), b"\xfe", b"\xff\x00"]
FOLLOW = """
import sys
from examples.raftexample.blocking import BlockingCluster
for revision, copy in BlockingCluster(sys.argv[1:]).follow("account/"):
    print(revision, copy, flush=True)
"""


def program_for(urls):
    nodes = [urlsplit(url).netloc for url in urls]
    return [sys.executable, "-c", FOLLOW, *nodes]


class Writer(threading.Thread):
    """Changes and deletes several keys in each transaction, and remembers what the store held after it."""

    def __init__(self, cluster):
        super().__init__()
        self.revision = 1
        self._states = {1: {}}
        self._cluster, self._random = cluster, Random(1)
        self._is_finishing = self._is_closed = False

    def state_at(self, revision):
        return self._states[max(one for one in self._states if one <= revision)]

    def run(self):
        with suppress(InterruptedError):
            session = self._retry(partial(ask, method="POST", target="/-/sessions"))["session"]
            for number in takewhile(lambda _: not self._is_finishing, count(1)):
                changes = {b"%d" % number: b"new", b"%d" % (number - 3): None}
                changes |= {key: self._random.choice([None, b"", *ODD]) for key in self._random.sample(ODD, 2)}
                self._write({b"account/" + key: value for key, value in changes.items()}, f"{session}-{number}")

    def _write(self, changes, number):
        revision = self._retry(partial(write, changes=changes, headers={"Idempotency-Key": number}))["revision"]
        state = self._states[self.revision] | changes
        self._states[revision] = {key: value for key, value in state.items() if value is not None}
        self.revision = revision

    def _retry(self, request):
        while not self._is_closed:
            time.sleep(0.02)
            url = self._cluster.urls[self._random.choice(self._cluster.running())]
            with suppress(OSError, HTTPException):
                if "error" not in (answer := request(url, seconds=2)):
                    return answer
        raise InterruptedError

    def finish(self):
        """Wait until the present write has its answer, and send no other."""
        self._is_finishing = True
        blocking_until(lambda: not self.is_alive())

    def close(self):
        self._is_closed = True
        self.join()


class Program:
    """The program in a process of its own."""

    def __init__(self, directory, urls):
        self._output = directory / "output"
        with self._output.open("w") as output:
            self._process = subprocess.Popen(program_for(urls), cwd=ROOT, stdout=output)

    def reports(self):
        assert self._process.poll() is None
        lines = [line.split(" ", 1) for line in self._output.read_text().split("\n")[:-1]]
        return [(int(revision), ast.literal_eval(copy)) for revision, copy in lines]

    def catch_up(self, revision):
        """Wait for a report of `revision` or a later one."""
        blocking_until(lambda: any(reported >= revision for reported, _ in self.reports()), every=0.2)

    def close(self):
        self._process.kill()
        self._process.wait()


def serves(url):
    with suppress(ConnectionError):
        return send(url, "GET", "/-/ready")[0] == 200
    return False


@pytest.mark.long
def test_copy_is_replaced_when_an_empty_store_with_the_same_members_has_passed_its_revision(tmp_path):
    with ClusterProcesses(tmp_path, 1, QUICK) as cluster:
        url = cluster.urls[1]
        cluster.start(1)
        blocking_until(lambda: serves(url) and ask(url, "GET", "/-/status")["format"] == 7, check=cluster.check)
        write(url, {b"account/old": b""})
        with closing(Program(tmp_path, [url])) as program:
            program.catch_up(2)
            cluster.kill(1)
            shutil.rmtree(cluster.nodes[1].data)
            cluster.start(1, [*cluster.command(1), "--port", str(hidden := free_ports(1)[0])])
            blocking_until(partial(serves, f"http://127.0.0.1:{hidden}"), check=cluster.check)
            for value in (b"1", b"2", b"3"):
                write(f"http://127.0.0.1:{hidden}", {b"account/new": value})
            cluster.stop(1)
            cluster.start(1)
            program.catch_up(4)
            assert program.reports() == [(2, {b"account/old": b""}), (4, {b"account/new": b"3"})]


@pytest.mark.long
@pytest.mark.posix
def test_copy_equals_the_store_through_a_sigterm_a_kill_a_frozen_node_and_lost_history(tmp_path):
    """The program watches at node 1, then at 2, then at 3, for which it waits 15 seconds."""
    with ClusterProcesses(tmp_path, 3, QUICK) as cluster, ExitStack() as stack:
        cluster.start_all()
        writer = stack.enter_context(closing(Writer(cluster)))
        writer.start()
        blocking_until(lambda: all(map(serves, cluster.urls.values())), check=cluster.check)
        program = stack.enter_context(closing(Program(tmp_path, cluster.urls.values())))
        for id, end in ((1, cluster.stop), (2, cluster.kill)):
            program.catch_up(writer.revision + 5)
            end(id)
            program.catch_up(writer.revision + 5)
            cluster.start(id)
            blocking_until(partial(serves, cluster.urls[id]), check=cluster.check)
        cluster.pause(3)
        frozen_at = writer.revision
        blocking_until(lambda: writer.revision > frozen_at + 5)
        writer.finish()
        lose_history(cluster.urls[1])
        program.catch_up(writer.revision)
        for revision, copy in program.reports():
            assert copy == writer.state_at(revision), revision
