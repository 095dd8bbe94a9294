"""`examples/maelstrom_node.py` as real processes, behind a router that loses lines and cuts nodes off."""

import json
import os
import re
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
from maelstrom_router import NAMES, PROGRAM, Router, line_for, other_than
from waiting import blocking_until

from rafttest.linearizability import Get, KeyValue, Put, check

pytestmark = pytest.mark.posix


@pytest.fixture
def router(tmp_path):
    router = Router(tmp_path)
    yield router
    router.close()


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


@pytest.mark.long
def test_in_a_named_directory_the_program_creates_its_file_only_at_a_stated_first_start(tmp_path):
    def start(*flags):
        init = line_for("n1", type="init", msg_id=1, node_id="n1", node_ids=["n1"])
        done = subprocess.run([sys.executable, PROGRAM, tmp_path, *flags], input=init, capture_output=True, check=False)
        assert (b"init_ok" in done.stdout) == (done.returncode == 0) == (done.stderr == b"")
        return done.stderr.decode()

    assert re.fullmatch(r".* is missing.* --first-start.*\n", start())
    assert list(tmp_path.iterdir()) == []
    assert start("--first-start") == start() == ""
    assert re.fullmatch(r".* no first start.* --first-start.*\n", start("--first-start"))
