"""The example as a cluster of real processes: the steps of Go's raftexample, and clients under faults."""

import itertools
import math
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException

import pytest
from own_loop_processes import SOURCE, Processes
from waiting import SECONDS

from rafttest.linearizability import Get, KeyValue, Operation, Put, check

pytestmark = pytest.mark.long

DONE = (204, b"")


def test_cluster_keeps_its_data_through_restarts_and_membership_changes(tmp_path):
    with Processes(tmp_path, 3, "--snapshot-entries", 5) as nodes:

        def assert_all_read(value):
            for id in nodes.running:
                assert nodes.request(id, "GET", "/my-key") == (200, value)

        nodes.start(1, 2, 3)
        assert nodes.request(1, "PUT", "/my-key", b"foo", key="first") == DONE
        assert_all_read(b"foo")

        follower = min(nodes.running.keys() - {nodes.leader()})
        nodes.kill(follower)
        for _ in range(12):
            assert nodes.request(min(nodes.running), "PUT", "/my-key", b"bar") == DONE
        nodes.start(follower)
        assert_all_read(b"bar")

        assert nodes.request(follower, "POST", "/4", nodes.url(4)) == DONE
        nodes.start(4)
        assert nodes.request(4, "PUT", "/my-key", b"foo", key="first") == DONE  # The snapshot has this request's id.
        assert_all_read(b"bar")
        assert "restored" in nodes.log(4)

        # The flags of nodes 1 to 3 do not name node 4, so only its replicated address can lead them here.
        nodes.kill(1, 2, 3, 4)
        with socket.create_server(("127.0.0.1", nodes.raft_ports[4])) as listener:
            listener.settimeout(SECONDS)
            nodes.start(1, 2, 3)
            listener.accept()[0].close()
        nodes.start(4)
        assert_all_read(b"bar")

        follower = min(nodes.running.keys() - {nodes.leader()})
        assert nodes.request(nodes.leader(), "DELETE", f"/{follower}") == DONE
        leader = nodes.leader()
        survivor = min(nodes.running.keys() - {leader, follower})
        assert nodes.request(survivor, "DELETE", f"/{leader}") == DONE
        for id in (follower, leader):
            assert nodes.exit_code(id) == 0
            assert "was removed from the cluster" in nodes.log(id)
        assert nodes.request(survivor, "PUT", "/my-key", b"baz") == DONE
        assert_all_read(b"baz")
        assert nodes.request(survivor, "POST", f"/{leader}", nodes.url(leader))[0] == 409


def run_client(nodes, number, history, stop):
    """Read and write two keys. An operation is retried on any node until it is answered, and counts as one."""
    rng = random.Random(number)

    def call(*request):
        for attempt in itertools.count(1):
            if stop.wait(0.01):
                return None
            with suppress(OSError, HTTPException):
                status, body = nodes.request_once(rng.randint(1, 3), *request, timeout=0.1 * attempt)
                assert status in (200, 204, 404, 503, 504)
                if status < 500 and rng.random() < 0.7:  # The other answers count as lost.
                    return status, body

    while not stop.is_set():
        key = rng.choice(["/a", "/b"])
        value = rng.randbytes(8)
        begin = time.monotonic()
        if rng.random() < 0.4:
            answer = call("PUT", key, value, value.hex())
            history.append(Operation(Put(key, value), None, begin, time.monotonic() if answer else math.inf))
        elif answer := call("GET", key):
            status, body = answer
            history.append(Operation(Get(key), body if status == 200 else None, begin, time.monotonic()))


def rafttest(*arguments):
    command = [sys.executable, "-m", "rafttest", *arguments]
    result = subprocess.run(command, cwd=SOURCE.parents[1], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_client_history_is_linearizable_and_node_recordings_replay_after_node_kills_and_pauses(tmp_path):
    recordings = tmp_path / "recordings"
    history = []
    stop = threading.Event()
    with (
        Processes(tmp_path, 3, "--snapshot-entries", 40, "--record", recordings) as nodes,
        ThreadPoolExecutor(5) as pool,
    ):

        def wait_for_operations(count):
            goal = len(history) + count
            nodes.until(lambda: len(history) >= goal)

        nodes.start(1, 2, 3)
        clients = [pool.submit(run_client, nodes, number, history, stop) for number in range(5)]
        try:
            wait_for_operations(100)
            paused = nodes.running[nodes.leader()]
            paused.send_signal(signal.SIGSTOP)
            wait_for_operations(30)
            paused.send_signal(signal.SIGCONT)
            wait_for_operations(100)

            leader = nodes.leader()
            nodes.kill(leader)
            wait_for_operations(100)
            nodes.start(leader)
            wait_for_operations(100)

            nodes.kill(1, 2, 3)
            nodes.start(1, 2, 3)
            wait_for_operations(100)
        finally:
            stop.set()
        for client in clients:
            client.result()

    assert check(KeyValue(), history)
    assert len(list(recordings.glob("*.rec"))) >= 7  # Each start begins a file.
    rafttest("replay", recordings)
    rafttest("view", min(recordings.glob(f"node-{leader}-*.rec")), "-o", tmp_path / "page.html")
    assert f"node-{leader}-00000001" in (tmp_path / "page.html").read_text()


def test_write_of_a_client_that_has_hung_up_is_never_proposed(tmp_path):
    with Processes(tmp_path, 2) as nodes:
        nodes.start(1)  # It has no quorum, so the write waits for a leader.
        with pytest.raises(TimeoutError):
            nodes.request_once(1, "PUT", "/abandoned", b"value", timeout=0.2)
        nodes.start(2)
        assert nodes.request(1, "PUT", "/later", b"value")[0] == 204
        assert nodes.request(1, "GET", "/abandoned")[0] == 404
