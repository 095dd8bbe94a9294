"""Keys, locks and turns from threads and forked processes, on a real node."""

# ruff: noqa: PT012
import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from pyraft.service import ConflictError, LockLostError, LockTimeoutError, Service, Settings, connect


class NodeThread:
    """A cluster of one node, whose loop can be held up."""

    def __init__(self, folder):
        self.app = Service(
            settings=Settings(data_dir=folder, listen="127.0.0.1:0", client_listen="127.0.0.1:0", tick_seconds=0.02)
        )
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(60)

    def hold_up(self):
        released = threading.Event()
        self.loop.call_soon_threadsafe(released.wait, 60)
        return released


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = NodeThread(tmp_path_factory.mktemp("node"))
    try:
        node.address = node.run(node.app.start()).client_address
        yield node
        node.run(node.app.stop())
    finally:
        node.loop.call_soon_threadsafe(node.loop.stop)
        node.thread.join()
        node.loop.close()


@pytest.fixture
def client(node):
    with connect(addresses=node.address) as client:
        yield client


def test_a_watch_that_is_polled_without_waiting_gets_its_changes(client):
    watch = client.kv.watch("p/", after=client.kv.items().revision, timeout=0)
    for value in range(2):
        client.kv.set("p/a", value)
        for _ in range(600):
            with suppress(TimeoutError):
                assert next(watch).value == value
                break
        else:
            pytest.fail("the change has not come")


def test_keys_and_a_watch(client):
    revision = client.kv.set("k/a", {"n": 1}, if_revision=0)
    with pytest.raises(ConflictError) as caught:
        client.kv.set("k/a", 2, if_revision=0)
    assert caught.value.revision == client.kv.find("k/a").revision == revision
    assert client.kv.items("k/") == {"k/a": client.kv.get("k/a")} == {"k/a": {"n": 1}}
    with pytest.raises(TimeoutError):
        next(client.kv.watch("k/", timeout=0.05))
    watch = client.kv.watch("k/", after=revision)
    assert client.kv.delete("k/a")
    client.kv.set("k/b", 1, ttl=0.01)
    changes = [next(watch) for _ in range(3)]
    assert [(one.key, one.is_deleted) for one in changes] == [("k/a", True), ("k/b", False), ("k/b", True)]


def test_threads_of_two_clients_hold_a_lock_one_at_a_time(node, client):
    def add(client):
        with client.lock("count", ttl=60) as lock:
            client.kv.set("count", [*client.kv.get("count", []), lock.token])

    with connect(addresses=node.address) as other, ThreadPoolExecutor(6) as pool:
        list(pool.map(add, [client, other] * 6))
    tokens = client.kv.get("count")
    assert len(tokens) == 12
    assert tokens == sorted(set(tokens))


def test_a_lock_is_free_after_an_error_and_is_not_reentrant(node, client):
    with connect(addresses=node.address) as other:
        with pytest.raises(RuntimeError, match="wait for itself"), client.lock("free", ttl=600):
            with pytest.raises(LockTimeoutError):
                other.lock("free", timeout=0).__enter__()
            client.lock("free").__enter__()
        with other.lock("free", ttl=60, timeout=60) as lock:
            assert lock.is_held


def spin_until(condition):
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.01)


@pytest.mark.long
@pytest.mark.parametrize("interrupt", [True, False])
def test_a_thread_learns_that_it_has_lost_its_lock(node, client, interrupt):
    released, has_ended = threading.Event(), False
    try:
        with pytest.raises(LockLostError, match="lock 'lost'"), client.lock("lost", ttl=2, interrupt=interrupt) as lock:
            released = node.hold_up()
            spin_until(lambda: not interrupt and not lock.is_held)
            has_ended = True
    finally:
        released.set()
    assert has_ended is not interrupt
    with client.lock("lost", ttl=60) as again:
        assert again.token > lock.token


def test_a_client_that_is_closed_interrupts_its_holders(client):
    closing = threading.Thread(target=client.close)
    with pytest.raises(LockLostError), client.lock("closed", ttl=60):
        closing.start()
        spin_until(lambda: False)
    closing.join()


def test_turns_are_counted(client):
    for number in (1, 2):
        with client.turn("tidy", every=0.05, ttl=60) as turn:
            assert (turn.number, turn.lock.is_held) == (number, True)


FORKS = """
import os, sys
from pyraft.service import LockTimeoutError, connect

client = connect(addresses=sys.argv[1])
with client.lock("fork", ttl=60):
    child = os.fork()
    if child:
        assert os.waitpid(child, 0)[1] == 0
        try:
            connect(addresses=sys.argv[1]).lock("fork", timeout=0).__enter__()
        except LockTimeoutError:
            print("still held")
if not child:
    try:
        client.lock("fork", timeout=0).__enter__()
    except LockTimeoutError:
        os._exit(0)
    os._exit(1)
"""


@pytest.mark.long
def test_a_forked_child_neither_holds_nor_releases_the_lock_of_its_parent(node):
    done = subprocess.run([sys.executable, "-c", FORKS, node.address], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "still held\n"), done.stderr
