"""The blocking client's keys, locks and jobs, used from threads and forked processes on a real node."""

# ruff: noqa: PT012
import asyncio
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest
from waiting import blocking_until

from pyraft.service import ConflictError, LockLostError, LockTimeoutError, NotServedError, Service, Settings, connect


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


@pytest.mark.slow
def test_a_watch_polled_with_a_zero_timeout_still_delivers_each_change(client):
    watch = client.kv.watch("p/", after=client.kv.items().revision, timeout=0)
    for value in range(2):
        client.kv.set("p/a", value)
        for _ in range(600):
            with suppress(TimeoutError):
                assert next(watch).value == value
                break
        else:
            pytest.fail("the change has not come")


@pytest.mark.slow
def test_ctrl_c_before_a_lock_request_is_sent_leaves_the_lock_free(client, monkeypatch):
    late = []

    def interrupt(_, work):
        late.append(work)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(type(client), "run", interrupt)
        with pytest.raises(KeyboardInterrupt), client.lock("interrupted"):
            pass
    with suppress(NotServedError):
        client.run(late[0])  # the client's thread comes to it only now
    with client.lock("interrupted", timeout=5):
        pass


@pytest.mark.slow
def test_the_blocking_client_sets_reads_deletes_and_watches_keys(client):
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


@pytest.mark.slow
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


@pytest.mark.long
@pytest.mark.parametrize("interrupt", [True, False])
def test_a_thread_gets_lock_lost_error_when_its_lock_cannot_be_renewed(node, client, interrupt):
    released, has_ended = threading.Event(), False
    try:
        with pytest.raises(LockLostError, match="lock 'lost'"), client.lock("lost", ttl=2, interrupt=interrupt) as lock:
            released = node.hold_up()
            blocking_until(lambda: not interrupt and not lock.is_held)
            has_ended = True
    finally:
        released.set()
    assert has_ended is not interrupt
    with client.lock("lost", ttl=60) as again:
        assert again.token > lock.token


def test_closing_the_client_interrupts_a_thread_that_holds_a_lock(client):
    closing = threading.Thread(target=client.close)
    with pytest.raises(LockLostError), client.lock("closed", ttl=60):
        closing.start()
        blocking_until(lambda: False)
    closing.join()


@contextmanager
def wrapped(block):
    with block as value:
        yield value


class Wrapper:
    def __init__(self, block):
        self.block = block
        self.stack = ExitStack()

    def __enter__(self):
        return self.stack.enter_context(self.block)

    def __exit__(self, *exception):
        return self.stack.__exit__(*exception)


def in_plain_block(block, work):
    with block:
        try:
            raise KeyError
        except KeyError:
            work()


def in_context_manager(block, work):
    with wrapped(Wrapper(block)):
        work()


def on_exit_stack(block, work):
    with ExitStack() as stack:
        stack.enter_context(wrapped(block))
        work()


def in_generator_before_its_yield(block, work):
    def rows():
        with block:
            work()
        yield

    list(rows())


def traced(method):
    def wrapper(*arguments):
        return method(*arguments)

    return wrapper


class Importer:
    __slots__ = ("block", "stack")

    def __init__(self, block):
        self.block = block
        self.stack = ExitStack()

    def start(self):
        self.stack.enter_context(self.block)

    @traced
    def __enter__(self):
        with self.stack:
            self.start()
            self.stack = self.stack.pop_all()

    def __exit__(self, *exception):
        return self.stack.__exit__(*exception)


def in_decorated_manager(block, work):
    with Importer(block):
        work()


def on_stack_in_attribute(block, work):
    importer = Importer(block)
    with importer.stack:
        importer.start()
        work()


def on_stack_closed_in_finally(block, work):
    stack = ExitStack()
    try:
        stack.enter_context(block)
        work()
    finally:
        stack.close()


def on_popped_stack(block, work):
    with ExitStack() as stack:
        stack.enter_context(block)
        kept = stack.pop_all()
    with kept:
        work()


def after_direct_call(block, work):
    block.__enter__()
    try:
        work()
    finally:
        block.__exit__(None, None, None)


def beside_a_coroutine(block, work):
    async def hold():
        with block:
            await asyncio.sleep(0)

    coroutine = hold()
    coroutine.send(None)
    try:
        work()
    finally:
        coroutine.close()


INSIDE = [
    in_plain_block,
    in_context_manager,
    on_exit_stack,
    in_generator_before_its_yield,
    in_decorated_manager,
    on_stack_in_attribute,
    on_stack_closed_in_finally,
    after_direct_call,
]


@pytest.mark.parametrize("kind", ["lock", "turn"])
@pytest.mark.parametrize("enter", [*INSIDE, on_popped_stack])
def test_losing_a_lock_interrupts_the_thread_inside_its_with_block(client, kind, enter):
    closing = threading.Thread(target=client.close)

    def work():
        closing.start()
        blocking_until(lambda: False)

    with pytest.raises(LockLostError, match=r"closed.*may have been applied") as caught:
        enter(getattr(client, kind)(enter.__name__, ttl=60), work)
    closing.join()
    assert caught.value.may_still_happen


@pytest.mark.parametrize("enter", [*INSIDE, beside_a_coroutine])
def test_a_thread_that_requests_a_lock_it_holds_gets_an_error_instead_of_a_deadlock(client, enter):
    with pytest.raises(RuntimeError, match="wait for itself"):
        enter(client.lock("self", ttl=60), client.lock("self", timeout=1).__enter__)


def test_an_outer_locks_lock_lost_error_passes_unchanged_through_an_inner_lock(node, client):
    other = connect(addresses=node.address)
    closing = threading.Thread(target=other.close)
    with pytest.raises(LockLostError, match="closed"), other.lock("outer", ttl=60), client.lock("inner", ttl=60):
        closing.start()
        blocking_until(lambda: False)
    closing.join()


def entered_by_call(block):
    return block.__enter__(), lambda: block.__exit__(None, None, None)


def entered_on_stack(block):
    with ExitStack() as stack:
        return stack.enter_context(block), stack.pop_all().close


def entered_as_dependency(block):
    return entered_by_call(wrapped(block))


def entered_in_coroutine(block):
    async def hold():
        with block as value:
            values.append(value)
            await asyncio.sleep(0)

    values, coroutine = [], hold()
    coroutine.send(None)
    return values[0], lambda: coroutine.send(None)


def entered_in_generator(block):
    def rows():
        with block as value:
            yield value

    stream = rows()
    return next(stream), lambda: next(stream, None)


PASSED_ON = [entered_in_generator, entered_by_call, entered_on_stack, entered_as_dependency]


@pytest.mark.parametrize("kind", ["lock", "turn"])
@pytest.mark.parametrize("enter", [*PASSED_ON, entered_in_coroutine])
def test_losing_a_lock_passed_to_another_thread_raises_only_in_the_thread_that_releases_it(client, kind, enter, caplog):
    value, leave = enter(getattr(client, kind)(enter.__name__, ttl=60))
    with ThreadPoolExecutor(2) as pool:
        pool.submit(client.close)
        blocking_until(lambda: not getattr(value, "lock", value).is_held)
        blocking_until(lambda: "was not interrupted" in caplog.text)
        assert isinstance(pool.submit(leave).exception(), LockLostError)


@pytest.mark.slow
def test_losing_a_lock_interrupts_no_other_request_in_fastapis_thread_pool(client, caplog):
    concurrency = pytest.importorskip("fastapi.concurrency")
    closing = threading.Thread(target=client.close)

    def other_request():
        closing.start()
        blocking_until(lambda: "was not interrupted" in caplog.text)
        return "undisturbed"

    async def test():
        answer = None
        with pytest.raises(LockLostError):
            async with concurrency.contextmanager_in_threadpool(wrapped(client.lock("pool", ttl=60))):
                answer = await concurrency.run_in_threadpool(other_request)
        return answer

    assert asyncio.run(test()) == "undisturbed"
    closing.join()


@pytest.mark.parametrize("enter", PASSED_ON)
def test_a_thread_can_wait_for_a_lock_that_it_handed_off_to_another_thread(client, enter):
    first, leave = enter(client.lock("passed", ttl=60))
    (leaving := threading.Timer(0.03, leave)).start()
    with client.lock("passed", ttl=60):
        assert not first.is_held
    leaving.join()


def test_a_generator_that_is_dropped_releases_its_lock(client):
    def rows():
        with wrapped(client.lock("dropped", ttl=600)):
            yield

    def read_one():
        unfinished = rows()
        for _ in unfinished:
            break

    read_one()
    with client.lock("dropped", timeout=0) as lock:
        assert lock.is_held


@pytest.mark.parametrize("is_main", [True, False])
def test_losing_a_lock_interrupts_no_other_greenlet_of_the_thread(client, is_main):
    greenlet = pytest.importorskip("greenlet").greenlet
    closing = threading.Thread(target=client.close)
    events = []

    def other(lock):
        closing.start()
        blocking_until(lambda: not lock.is_held)
        time.sleep(0.02)
        events.append("undisturbed")

    def hold():
        with pytest.raises(LockLostError), client.lock(f"greenlet {is_main}", ttl=60) as lock:
            greenlet(other).switch(lock)

    hold() if is_main else greenlet(hold).switch()
    closing.join()
    assert events == ["undisturbed"]


def test_runs_of_a_periodic_job_are_numbered_consecutively_and_hold_the_jobs_lock(client):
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


@pytest.mark.slow
def test_closing_the_client_does_not_release_a_lock_that_a_thread_still_uses(node, client):
    other = connect(addresses=node.address)
    closing = threading.Thread(target=other.close)
    with pytest.raises(LockLostError), other.lock("left", ttl=600, interrupt=False) as held:
        closing.start()
        closing.join()
        assert not held.is_held
        with pytest.raises(LockTimeoutError), client.lock("left", timeout=0):
            pytest.fail("two threads are in the block")


def test_items_with_after_and_limit_returns_one_page(client):
    for key in "abc":
        client.kv.set(f"page/{key}", 0)
    page = client.kv.items("page/", after="page/a", limit=1)
    assert (list(page), page.more) == (["page/b"], True)


ENDS = {
    "run": """
import asyncio, sys
from pyraft.service import AsyncClient

async def use(client, name):
    async with client.lock(name, ttl=600):
        await asyncio.Event().wait()

async def main():
    client = AsyncClient(None, sys.argv[1])
    tasks = [asyncio.create_task(use(client, name)) for name in ("run", "run held")]
    await asyncio.sleep(0.5)

asyncio.run(main())
""",
    "script": """
import signal, sys
from pyraft.service import connect

client = connect(None, sys.argv[1])
client.kv.get("a")
signal.signal(signal.SIGALRM, lambda *_: sys.exit())
signal.setitimer(signal.ITIMER_REAL, 0.5)
with client.lock("script", ttl=600):
    pass
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ENDS)
def test_a_program_that_exits_while_waiting_for_a_lock_leaves_the_lock_free(node, client, name):
    with client.lock(name, ttl=600):
        done = subprocess.run(
            [sys.executable, "-c", ENDS[name], node.address], capture_output=True, timeout=60, check=False
        )
    assert (done.returncode, done.stderr) == (0, b"")
    for lock in (name, f"{name} held"):
        with client.lock(lock, timeout=5):
            pass


AT_SHUTDOWN = """
import gc, sys
from pyraft.service import NotServedError, Table, connect

def use(client):
    def enter(block):
        with block:
            pass

    table = Table("t/", int)
    calls = [
        lambda: client.kv.set("a", 1),
        lambda: next(client.kv.watch()),
        lambda: client.table(table).get("a"),
        lambda: client.transact(lambda tx: tx.set(table, "a", 1)),
        lambda: enter(client.lock("a")),
        lambda: enter(client.turn("a")),
    ]
    for call in calls:
        try:
            call()
        except NotServedError as error:
            print(error.reason, error.may_still_happen)
    client.close()

class Application:
    def __init__(self, address):
        self.used, self.unused = connect(None, address), connect(None, address)
        self.blocks = [self.used.lock("shutdown", ttl=600), self.used.turn("shutdown", ttl=600)]
        self.cycle = self

    def __del__(self):
        print(sys.is_finalizing())
        for block in self.blocks:
            block.__exit__(None, None, None)
        use(self.used)
        use(self.unused)
        print("closed")

def enter(block):
    block.__enter__()

gc.collect()
gc.set_threshold(1 << 30)  # only the collection at the shutdown finds the cycle
application = Application(sys.argv[1])
for block in application.blocks:
    enter(block)
block._mutex.acquire()  # as if the client's thread were stopped while it has the mutex
del application
"""


@pytest.mark.slow
def test_calls_lock_releases_and_close_do_not_hang_during_interpreter_shutdown(node):
    done = subprocess.run(
        [sys.executable, "-c", AT_SHUTDOWN, node.address], capture_output=True, text=True, timeout=20, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.splitlines() == ["True", *["the interpreter is shutting down False"] * 12, "closed"]


GREENLETS = """
from gevent import monkey
monkey.patch_all()
import asyncio, os, sys
import gevent
from pyraft.service import connect

client = connect(None, sys.argv[1].replace("127.0.0.1", "localhost"))
watch = client.kv.watch("green/", after=client.kv.items().revision)
watching = gevent.spawn(next, watch)
with gevent.Timeout(0.05, False):
    next(client.kv.watch("green/never"))

def count():
    for _ in range(5):
        with client.lock("green"):
            client.kv.set("green/n", client.kv.get("green/n", 0) + 1)

gevent.joinall([gevent.spawn(count) for _ in range(10)], raise_error=True)
assert (watching.get().value, client.kv.get("green/n")) == (1, 50)
asyncio.run(asyncio.sleep(0))
if not (child := os.fork()):
    os._exit(client.kv.get("green/n"))
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 50
client.close()
connect(None, sys.argv[1]).kv.get("a")
"""


@pytest.mark.slow
def test_gevent_greenlets_can_share_one_blocking_client(node):
    pytest.importorskip("gevent")
    done = subprocess.run(
        [sys.executable, "-c", GREENLETS, node.address], capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")
