"""How blocking programs end: with workers that outlive the main thread, under gevent, and at Ctrl-C."""

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from waiting import blocking_until

from pyraft.host import BlockingHost, HostOptions
from pyraft.service import BlockingNode, NotServedError, Service, Settings, connect


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    ports = {"listen": "127.0.0.1:0", "client_listen": "127.0.0.1:0"}
    return Service(settings=Settings(data_dir=tmp_path_factory.mktemp("node"), tick_seconds=0.02, **ports))


@pytest.fixture(scope="module", autouse=True)
def node(app):
    with BlockingNode(app) as node:
        yield node


def output_of(program, app):
    command = [sys.executable, "-c", program, app.node.client_address.replace("127.0.0.1", "localhost")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


LATE_WORKER = """
import asyncio, socket, sys, threading
from pyraft.service import connect

client = connect(addresses=sys.argv[1], seconds=10)
getaddrinfo, failures = socket.getaddrinfo, [socket.gaierror("try again")]

def look_up(*arguments, **more):
    client.run(lambda _: asyncio.sleep(0))  # The loop is free meanwhile.
    if failures:
        raise failures.pop()
    return getaddrinfo(*arguments, **more)

def work():
    threading.main_thread().join()
    print(client.kv.get("absent", "served"), failures)

socket.getaddrinfo = look_up
threading.Thread(target=work).start()
"""


@pytest.mark.slow
def test_a_worker_thread_can_connect_by_hostname_after_the_main_thread_has_ended(app):
    assert output_of(LATE_WORKER, app) == "served []\n"


UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import gc, socket, sys, time, psutil
from pyraft.service import connect

def wait_until(condition):
    end = time.monotonic() + 10
    while not condition() and time.monotonic() < end:
        time.sleep(0.05)

def resources():
    return psutil.Process().num_fds(), psutil.Process().num_threads()

gc.disable()  # By a later collection, a daemon may have reused the numbers of the descriptors.
time.sleep(0.01)  # This makes the main thread's hub.
before = resources()
"""

MANY_CLIENTS = """
for _ in range(10):
    with connect(addresses=sys.argv[1]) as client:
        client.kv.get("a")
wait_until(lambda: resources() == before)
print([now - then for now, then in zip(resources(), before)])
"""


@pytest.mark.slow
def test_closed_clients_leave_no_descriptor_or_thread_under_gevent(app):
    pytest.importorskip("gevent")
    assert output_of(UNDER_GEVENT + MANY_CLIENTS, app) == "[0, 0]\n"


KEPT_SOCKETS = """
async def open_sockets(_):
    return socket.socketpair()

with connect(addresses=sys.argv[1]) as client:
    sender, receiver = client.run(open_sockets)
wait_until(lambda: resources()[1] == before[1])
with sender, receiver:
    sender.sendall(b"late")
    print(receiver.recv(4).decode())
kept = resources()
del sender, receiver
gc.collect()
assert resources() == kept, "a collection has closed descriptors"
"""


@pytest.mark.slow
def test_a_socket_that_was_opened_in_the_clients_thread_outlives_the_client_under_gevent(app):
    pytest.importorskip("gevent")
    assert output_of(UNDER_GEVENT + KEPT_SOCKETS, app) == "late\n"


LATE_WAKE_UP = """
import gevent, os

native_sleep = monkey.get_original("time", "sleep")

class SlowFinalization:
    def __del__(self, sleep=native_sleep, listdir=os.listdir, write=os.write):
        sleep(0.2)
        write(1, b"%d threads" % len(listdir("/proc/self/task")))

def keep_waking():
    while True:
        native_sleep(0.01)
        gevent.sleep(0)

async def start_greenlet(_):
    gevent.spawn(keep_waking)

client, sys.slow = connect(addresses=sys.argv[1]), SlowFinalization()
client.run(start_greenlet)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="counts the threads in /proc")
@pytest.mark.parametrize("last_line", ["pass", "client.close()", "del client"])
def test_finalization_does_not_end_the_clients_thread_inside_a_gevent_greenlet(app, last_line):
    # Ending it there crashes only sometimes, so this checks the cause.
    pytest.importorskip("gevent")
    assert output_of(UNDER_GEVENT + LATE_WAKE_UP + last_line, app) == "2 threads"


SLOW_HUB_END = """
from gevent.hub import Hub

def destroy_slowly(hub, destroy=Hub.destroy, **options):
    has_begun.append(True)
    wait_until(lambda: is_exiting)
    time.sleep(0.05)
    destroy(hub, **options)
    print("destroyed")

Hub.destroy, has_begun, is_exiting = destroy_slowly, [], False
with connect(addresses=sys.argv[1]) as client:
    client.kv.get("a")
wait_until(lambda: has_begun)
is_exiting = True
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info >= (3, 14), reason="this Python blocks daemon threads safely")
def test_the_exit_waits_for_a_closed_client_that_is_destroying_its_gevent_hub(app):
    pytest.importorskip("gevent")
    assert output_of(UNDER_GEVENT + SLOW_HUB_END, app) == "destroyed\n"


STUCK_THREAD = """
import gevent

def block_the_thread():
    wait_until(lambda: is_closed)
    is_stuck.append(True)
    monkey.get_original("time", "sleep")(1000)

async def start_greenlet(_):
    gevent.spawn(block_the_thread)

is_closed, is_stuck = False, []
with connect(addresses=sys.argv[1]) as client:
    client.run(start_greenlet)
is_closed = True
wait_until(lambda: is_stuck)
print(is_stuck)
"""


@pytest.mark.slow
def test_a_program_exits_although_a_gevent_greenlet_blocks_its_closed_clients_thread(app):
    pytest.importorskip("gevent")
    assert output_of(UNDER_GEVENT + STUCK_THREAD, app) == "[True]\n"


CALLS_DURING_PARKING = """
import asyncio, os
from pyraft.service import NotServedError

def call(caller):
    try:
        client.run(lambda _: asyncio.sleep(0))
    except NotServedError:
        os.write(1, caller + b" refused")

class FreedAfterParking:
    def __del__(self):
        may_call.release()
        monkey.get_original("time", "sleep")(0.3)
        call(b"main thread")
        client.close()

client, may_call = connect(addresses=sys.argv[1]), monkey.get_original("_thread", "allocate_lock")()
call(b"first call")
may_call.acquire()
monkey.get_original("_thread", "start_new_thread")(lambda: may_call.acquire() and call(b"other thread"), ())
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info >= (3, 14), reason="this Python blocks daemon threads safely")
def test_a_client_that_is_parked_under_gevent_refuses_only_the_exiting_threads_calls(app):
    pytest.importorskip("gevent")
    last_handler = "import atexit; atexit.register(lambda: atexit.register(id, FreedAfterParking()))"
    assert output_of(last_handler + UNDER_GEVENT + CALLS_DURING_PARKING, app) == "main thread refused"


EARLY_HANDLER = """
import atexit
atexit.register(lambda: print(client.kv.get("absent", "handler")))
"""

LATE_DESTRUCTOR = """
class Argument:
    def __del__(self):
        print(client.kv.get("absent", "destructor"))

client = connect(addresses=sys.argv[1].replace("localhost", "127.0.0.1"))
client.kv.get("a")
atexit.register(id, Argument())
"""


@pytest.mark.slow
@pytest.mark.parametrize("last_line", ["pass", "atexit._run_exitfuncs(); client.kv.get('a')"])
def test_a_client_serves_all_exit_handlers_and_the_destructors_of_their_arguments_under_gevent(app, last_line):
    pytest.importorskip("gevent")
    assert output_of(EARLY_HANDLER + UNDER_GEVENT + LATE_DESTRUCTOR + last_line, app) == "handler\ndestructor\n"


@contextmanager
def tasks_are_freed_on_the_loop(loop, *functions):
    """Check the new tasks of these functions. Freed in the caller's thread, a task can swallow a Ctrl-C.

    The node's own tasks do not count, since they begin at any time and may run until it stops.
    """
    finalizers, threads = [], set()

    def make_task(loop, coroutine, **more):
        task = asyncio.Task(coroutine, loop=loop, **more)
        if getattr(coroutine, "__qualname__", "").startswith(functions):
            finalizers.append(weakref.finalize(task, lambda: threads.add(threading.current_thread())))
        return task

    gc.disable()
    loop.set_task_factory(make_task)
    try:
        yield
        blocking_until(lambda: threads and not any(one.alive for one in finalizers), seconds=10)
    finally:
        loop.set_task_factory(None)
        gc.enable()
    assert threading.current_thread() not in threads


async def running_loop(*_):
    return asyncio.get_running_loop()


async def fail(*_):
    raise LookupError


def test_the_asyncio_task_of_a_blocking_call_is_deallocated_in_the_event_loops_thread(node):
    with tasks_are_freed_on_the_loop(node.run(running_loop), "LoopThread.run"):
        for _ in range(20):
            node.run(running_loop)
            with pytest.raises(LookupError):
                node.run(fail)


def test_the_asyncio_task_of_a_blocking_lock_is_deallocated_in_the_event_loops_thread(node):
    block = node.lock("a")
    with tasks_are_freed_on_the_loop(node.run(running_loop), "BlockingHold"), block:
        pass


def test_a_future_from_blocking_host_call_does_not_keep_its_finished_asyncio_task_alive():
    options = HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"})
    with (
        BlockingHost(options) as host,
        tasks_are_freed_on_the_loop(host.call(running_loop()).result(), "sleep", "running_loop", "fail"),
    ):
        futures = [host.call(asyncio.sleep(100)), host.call(running_loop()), host.call(fail())]
        assert isinstance(futures[2].exception(), LookupError)
        assert futures[0].cancel()


def test_a_cancelled_blocking_call_reports_the_cancellation_and_leaves_the_node_usable(node):
    async def cancelled(_):
        raise asyncio.CancelledError

    with pytest.raises(NotServedError, match="the call was cancelled") as raised:
        node.run(cancelled)
    assert raised.value.may_still_happen
    assert node.kv.get("absent") is None


def test_closing_the_client_during_a_call_raises_not_served_error_with_may_still_happen_set(app):
    has_written = threading.Event()

    async def write_and_hang(inner):
        await inner.kv.set("written before close", True)
        has_written.set()
        await asyncio.Future()

    with ThreadPoolExecutor() as pool, connect(addresses=app.node.client_address) as client:
        call = pool.submit(client.run, write_and_hang)
        blocking_until(has_written.is_set)
    assert isinstance(call.exception(), NotServedError)
    assert call.exception().may_still_happen
