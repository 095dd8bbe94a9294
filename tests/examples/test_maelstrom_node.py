"""`examples/maelstrom_node.py` as real processes, behind a router that loses lines and cuts nodes off."""

import json
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from queue import SimpleQueue
from random import Random

import pytest
from code_blocks import ROOT
from waiting import SECONDS, blocking_until

from raftpb import MessageType, decode_message
from rafttest.linearizability import Get, KeyValue, Operation, Put, check

pytestmark = pytest.mark.posix

PROGRAM = ROOT / "examples" / "maelstrom_node.py"
NAMES = ["n1", "n2", "n3"]
WITH_FREQUENT_SNAPSHOTS = """
import functools, runpy, sys
from pyraft.io import SqliteStorage

SqliteStorage.needs_snapshot = functools.partialmethod(SqliteStorage.needs_snapshot, every=10)
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""


def line_for(name, **body):
    return json.dumps({"src": "c1", "dest": name, "body": body}).encode() + b"\n"


class Router:
    """Runs the nodes, carries their lines, and records what clients see. Clients reach every running node."""

    def __init__(self, folder):
        self.folder, self.processes, self.queues, self.threads = folder, {}, {}, []
        self.isolated, self.loss, self.random = None, 0, Random(1)
        self.numbers, self.answers, self.history = count(1), {}, []
        self.leader, self.got_snapshot = None, set()

    def start(self, name):
        command = [sys.executable, "-c", WITH_FREQUENT_SNAPSHOTS, PROGRAM, self.folder]
        process = self.processes[name] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        queue = self.queues[name] = SimpleQueue()
        for thread in (
            threading.Thread(target=self.feed, args=(process.stdin, queue)),
            threading.Thread(target=self.route, args=(process.stdout,)),
        ):
            thread.start()
            self.threads.append(thread)
        assert self.ask(name, type="init", node_id=name, node_ids=NAMES).result(SECONDS)["type"] == "init_ok"

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()
        self.queues[name].put(None)

    def close(self):
        for name in list(self.processes):
            self.kill(name)
        for thread in self.threads:
            thread.join()

    def feed(self, stdin, queue):
        with suppress(BrokenPipeError), stdin:
            for line in iter(queue.get, None):
                stdin.write(line)
                stdin.flush()

    def route(self, stdout):
        with stdout:
            for line in (line for line in stdout if line.endswith(b"\n")):  # A kill can tear the last line.
                packet = json.loads(line)
                source, to, body = packet["src"], packet["dest"], packet["body"]
                if to == "c1":
                    self.answers.pop(body["in_reply_to"]).set_result(body)
                elif to in self.processes and self.isolated not in (source, to) and self.random.random() >= self.loss:
                    types = {decode_message(bytes.fromhex(text)).type for text in body["messages"]}
                    if MessageType.MsgHeartbeat in types:
                        self.leader = source
                    if MessageType.MsgSnap in types:
                        self.got_snapshot.add(to)
                    self.queues.get(to, SimpleQueue()).put(line)

    def ask(self, name, **request):
        answer = self.answers[number := next(self.numbers)] = Future()
        self.queues[name].put(line_for(name, msg_id=number, **request))
        return answer

    def call(self, name, call):
        """Record a `Put` or a `Get`, and return its operation if it was served. A client gives up after 0.5 s."""
        begin = time.monotonic()
        request = {"type": "write", "value": call.value} if isinstance(call, Put) else {"type": "read"}
        try:
            answer = self.ask(name, key=call.key, **request).result(0.5)
        except TimeoutError:
            answer = {"code": 0}
        assert answer.get("code") in (None, 0, 11, 20)
        if answer.get("code") in (None, 20):
            self.history.append(served := Operation(call, answer.get("value"), begin, time.monotonic()))
            return served
        if answer["code"] == 0 and isinstance(call, Put):
            self.history.append(Operation(call, None, begin))
        return None

    def write(self, name, key):
        blocking_until(lambda: self.call(name, Put(key, next(self.numbers))), seconds=60, check=self.check)

    def read(self, name, key):
        return blocking_until(lambda: self.call(name, Get(key)), seconds=60, check=self.check).result

    def check(self):
        assert [name for name, process in self.processes.items() if process.poll() is not None] == []


@pytest.fixture
def router(tmp_path):
    router = Router(tmp_path)
    yield router
    router.close()


def other_than(name):
    return NAMES[NAMES.index(name) - 1]


@pytest.mark.long
def test_the_history_under_partitions_loss_and_kills_is_linearizable_and_all_nodes_end_with_one_state(router):
    """All keys but one are written only once, because later writes would hide a broken restore."""
    is_over, keys = threading.Event(), []

    def write_new_keys(name, number):
        for _ in range(number):
            keys.append(len(keys))
            router.write(name, keys[-1])

    def keep_calling(name):
        random = Random(name)
        while not is_over.wait(0.02):
            router.call(name, Put("shared", next(router.numbers)) if random.random() < 0.5 else Get("shared"))

    for name in NAMES:
        router.start(name)
    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(keep_calling, name) for name in NAMES]
        try:
            router.loss = 0.03
            write_new_keys("n1", 1)
            while not router.got_snapshot:  # A leader retains the log if it probes at the index of its snapshot.
                assert len(keys) < 300, "no snapshot was sent"
                behind = router.isolated = blocking_until(lambda: router.leader)
                write_new_keys(other_than(behind), 25)
                router.call(behind, Get(keys[-1]))
                router.isolated = None
                router.read(behind, keys[-1])
            for name in NAMES:
                router.kill(name)
                write_new_keys(other_than(name), 1)
                router.start(name)
        finally:
            is_over.set()
    for client in clients:
        client.result()

    router.loss = 0
    states = [[router.read(name, key) for key in keys] for name in NAMES]
    assert check(KeyValue(), router.history)
    assert states[0] == states[1] == states[2]
    assert None not in states[0]


@pytest.mark.long
def test_the_program_is_executable_starts_empty_each_time_and_joins_a_line_that_comes_in_parts(tmp_path):
    environment = os.environ | {"TMPDIR": str(tmp_path), "PATH": os.path.dirname(sys.executable)}
    value, pipes = "x" * 300_000, {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    for _ in range(2):
        with subprocess.Popen([PROGRAM], env=environment, **pipes) as process:

            def ask(**request):
                process.stdin.write(line_for("n1", msg_id=1, **request))
                process.stdin.flush()
                return json.loads(process.stdout.readline())["body"]

            assert ask(type="init", node_id="n1", node_ids=["n1"]) == {"type": "init_ok", "in_reply_to": 1}
            blocking_until(lambda: ask(type="read", key=1).get("code") != 11)
            assert ask(type="read", key=1)["code"] == 20
            assert ask(type="write", key=1, value=value)["type"] == "write_ok"
            assert ask(type="read", key=1)["value"] == value
        assert (process.returncode, list(tmp_path.iterdir())) == (0, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "message"), [([], b"in the middle of a line"), (["--help"], b"usage: "), (["a", "b"], b"usage: ")]
)
def test_a_torn_last_line_or_a_wrong_command_line_ends_the_program_with_a_message(tmp_path, arguments, message):
    lines = line_for("n1", type="init", msg_id=1, node_id="n1", node_ids=["n1"]) + b'{"src": '
    command = [sys.executable, PROGRAM, *arguments]
    done = subprocess.run(command, input=lines, cwd=tmp_path, capture_output=True, check=False)
    assert (done.returncode, len(done.stderr.splitlines()), list(tmp_path.iterdir())) == (1, 1, [])
    assert message in done.stderr
