"""Runs `examples/maelstrom_node.py` as real processes, and carries their lines as Maelstrom would."""

import json
import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from itertools import count
from queue import SimpleQueue
from random import Random

from code_blocks import ROOT
from waiting import SECONDS, blocking_until

from raftpb import MessageType, decode_message
from rafttest.linearizability import Get, Operation, Put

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


def start_python(arguments, **pipes):
    return subprocess.Popen([sys.executable, *arguments], **pipes)


class Router:
    """Runs the nodes, carries their lines, and records what clients see. Clients reach every running node."""

    def __init__(self, folder):
        self.folder, self.processes, self.queues, self.threads = folder, {}, {}, []
        self.isolated, self.loss, self.random = None, 0, Random(1)
        self.numbers, self.answers, self.history = count(1), {}, []
        self.leader, self.got_snapshot = None, set()

    def start(self, name, program=PROGRAM, python=start_python):
        arguments = ["-c", WITH_FREQUENT_SNAPSHOTS, program, self.folder]
        if name not in self.queues and "--first-start" in program.read_text("utf-8"):  # Older releases lack the flag.
            arguments.append("--first-start")
        process = self.processes[name] = python(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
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
        """Write through `name`, or else through another node that is not cut off, since only a leader takes writes."""

        def is_written():
            others = [one for one in self.processes if one not in (name, self.isolated)]
            return any(self.call(one, Put(key, next(self.numbers))) for one in (name, *others))

        blocking_until(is_written, seconds=60, check=self.check)

    def read(self, name, key):
        return blocking_until(lambda: self.call(name, Get(key)), seconds=60, check=self.check).result

    def check(self):
        assert [name for name, process in self.processes.items() if process.poll() is not None] == []


def other_than(name):
    return NAMES[NAMES.index(name) - 1]
