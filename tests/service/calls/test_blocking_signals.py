"""The blocking client with signal handlers, with Ctrl-C, and with code that swallows `LockLostError`."""

import asyncio
import ctypes
import subprocess
import sys
import threading
import time
from contextlib import suppress
from itertools import count

import pytest
from waiting import blocking_until

from pyraft.host import BlockingHost, HostOptions
from pyraft.service import BlockingNode, LockLostError, NotServedError, Service, Settings, connect
from pyraft.util import native


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    ports = {"listen": "127.0.0.1:0", "client_listen": "127.0.0.1:0"}
    return Service(settings=Settings(data_dir=tmp_path_factory.mktemp("node"), tick_seconds=0.02, **ports))


@pytest.fixture(scope="module")
def node(app):
    with BlockingNode(app) as node:
        node.kv.set("key", "value")
        yield node


@pytest.fixture
def address(app, node):
    return app.node.client_address


def interrupt(work, handler, line, modules):
    """Run `work`, and call `handler` as a signal would, before the `line`-th line that it runs in `modules`.

    Return the result or the exception of `work`, and whether it came to that line.
    """
    lines, outcomes = count(), []

    def trace(frame, event, _):
        if event == "line" and frame.f_globals.get("__name__", "").startswith(modules) and next(lines) == line:
            handler()
        return trace

    def run():
        sys.settrace(trace)
        try:
            outcomes.append(work())
        except Exception as error:
            outcomes.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(20)
    assert outcomes, f"it hangs after a signal at line {line}"
    return outcomes[0], next(lines) > line


@pytest.mark.slow
@pytest.mark.parametrize("closes", [True, False])
def test_a_signal_handler_may_use_the_client_at_any_line_of_its_first_call(address, closes):
    def attempt(line):
        client = connect(addresses=address)
        handler = client.close if closes else lambda: client.kv.get("key")
        outcome, was_reached = interrupt(
            lambda: client.kv.get("key"), handler, line, ("pyraft.service", "pyraft.util.loop")
        )
        assert outcome == "value" or (closes and isinstance(outcome, NotServedError))
        client.close()
        return was_reached

    before = set(threading.enumerate())
    assert next(line for line in count() if not attempt(line)) > 20
    blocking_until(lambda: all(one in before or one.name != "pyraft client" for one in threading.enumerate()))


@pytest.mark.slow
def test_a_signal_handler_may_close_the_client_at_any_line_of_taking_and_leaving_a_lock(address, monkeypatch):
    monkeypatch.setattr("pyraft.service.locks.lock._CLOSE_SECONDS", 0.01)

    def attempt(line):
        def work():
            with client.lock(f"line {line}"):
                pass

        def close():
            with suppress(LockLostError):
                client.close()

        client = connect(addresses=address)
        outcome, was_reached = interrupt(work, close, line, "pyraft.service.locks.blocking")
        assert outcome is None or isinstance(outcome, NotServedError | LockLostError)
        client.close()
        return was_reached

    assert next(line for line in count() if not attempt(line)) > 20


TRACED_HOLDER = """
import sys, threading
from pyraft.service import LockLostError, connect

getattr(threading, sys.argv[2])(lambda *_: None)
client = connect(addresses=sys.argv[1])
try:
    with client.lock(sys.argv[2]):
        closer = threading.Timer(0.2, client.close)
        closer.start()
        closer.join()
        print("not interrupted")
except LockLostError:
    print("lost")
"""


@pytest.mark.slow
@pytest.mark.parametrize("hook", ["settrace", "setprofile"])
def test_losing_a_lock_interrupts_a_waiting_holder_under_a_debugger_or_profiler(address, hook):
    command = [sys.executable, "-c", TRACED_HOLDER, address, hook]
    assert subprocess.check_output(command, text=True, timeout=20) == "lost\n"


@pytest.mark.slow
def test_a_signal_handler_may_close_a_blocking_host_at_any_line_of_a_call():
    def attempt(line):
        host = BlockingHost(HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"}))
        outcome, was_reached = interrupt(host.end_drain, host.close, line, "pyraft.host.threads")
        assert outcome is None or isinstance(outcome, NotServedError)
        host.close()
        return was_reached

    assert next(line for line in count() if not attempt(line)) > 10


@pytest.mark.slow
@pytest.mark.parametrize("wait", ["run", "result", "exception"])
def test_a_polling_wait_notices_a_ctrl_c_that_does_not_wake_the_thread(node, wait, monkeypatch):
    monkeypatch.setattr(native, "CTRL_C_POLL_SECONDS", 0.2)
    was_interrupted = threading.Event()

    async def interrupt_and_hang(_=None):
        await asyncio.sleep(0.05)
        # As with Ctrl-C on Windows, the exception is raised only when the thread runs again.
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(waiter.ident), ctypes.py_object(KeyboardInterrupt))
        await asyncio.Event().wait()

    def block():
        try:
            if wait == "run":
                node.run(interrupt_and_hang)
            else:
                getattr(host.call(interrupt_and_hang()), wait)()
        except KeyboardInterrupt:
            was_interrupted.set()

    with BlockingHost(HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"})) as host:
        waiter = threading.Thread(target=block, daemon=True)
        waiter.start()
        assert was_interrupted.wait(10)


def test_a_blocking_call_that_polls_for_ctrl_c_passes_on_the_coroutines_result_or_timeout_error(node, monkeypatch):
    monkeypatch.setattr(native, "CTRL_C_POLL_SECONDS", 0.001)
    assert node.run(lambda _: asyncio.sleep(0.02, "late")) == "late"

    async def time_out():
        await asyncio.sleep(0.02)
        raise TimeoutError("its own")

    with BlockingHost(HostOptions(cluster="c", node=1, data_dir=None, founders={1: "127.0.0.1:0"})) as host:
        assert host.call(asyncio.sleep(0.02, "late")).result() == "late"
        with pytest.raises(TimeoutError, match="its own"):
            host.call(time_out()).result()


@pytest.mark.slow
@pytest.mark.parametrize("closes", [False, True])
def test_a_swallowed_lock_lost_error_is_reraised_on_release_and_logged_unless_the_client_closed(
    node, address, closes, caplog
):
    may_answer, swallowed = threading.Event(), []

    async def stall(_):
        asyncio.get_running_loop().call_later(0.01, may_answer.wait, 30)

    def work():
        with client.lock(f"swallowed {closes}", ttl=1) as lock:
            try:
                if closes:
                    threading.Timer(0.05, client.close).start()
                else:
                    node.run(stall)
                blocking_until(lambda: False)
            except LockLostError:
                may_answer.set()
            time.sleep(0.05)
            swallowed.append(lock.name)

    with connect(addresses=address) as client, pytest.raises(LockLostError):
        work()
    [name] = swallowed
    blocking_until(lambda: all(thread.name != "pyraft warning" for thread in threading.enumerate()))
    assert ["except Exception" in text for text in caplog.messages if name in text] == ([] if closes else [True])


@pytest.mark.slow
def test_the_client_keeps_working_while_logging_of_a_lost_lock_blocks(node, address, monkeypatch):
    may_answer, may_log, was_released = threading.Event(), threading.Event(), []

    async def stall(_):
        asyncio.get_running_loop().call_later(0.01, may_answer.wait, 30)

    def stuck(_):
        may_answer.set()
        was_released.append(may_log.wait(10))

    monkeypatch.setattr("pyraft.service.locks.lock.logger.filters", [stuck])
    with connect(addresses=address) as client:
        with suppress(LockLostError), client.lock("stuck", ttl=1):
            node.run(stall)
            blocking_until(lambda: False)
        assert client.kv.get("key") == "value"
        may_log.set()
    blocking_until(lambda: was_released)
    assert was_released[0]
