"""Uses of asyncio that must give the same result on a virtual loop as on the real one."""

import asyncio
import contextvars
import queue
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress

SNIPPETS = []
NEEDS_PATCHES = []
"""The snippets that only `sim-loop` runs, because it replaces parts of the standard library."""
HOST = "127.0.0.1"


def snippet(function):
    SNIPPETS.append(function)
    return function


def with_patches(function):
    NEEDS_PATCHES.append(function)
    return function


def outcome(call, *arguments):
    try:
        return call(*arguments)
    except Exception as error:
        return type(error)


async def awaited(work):
    try:
        return await work
    except Exception as error:
        return type(error)


async def until(condition):
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.001)


class Recorder(asyncio.Protocol):
    def __init__(self):
        self.data, self.events, self.transport = b"", [], None

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.data += data

    def eof_received(self):
        self.events.append("eof")
        return True

    def connection_lost(self, error):
        self.events.append(type(error))


@asynccontextmanager
async def connection(far=None, **options):
    """Yield a server, and the protocols at the two ends of a connection to it."""
    loop, far = asyncio.get_running_loop(), far or Recorder()
    server = await loop.create_server(lambda: far, HOST, 0)
    _, near = await loop.create_connection(Recorder, *server.sockets[0].getsockname(), **options)
    await until(lambda: far.transport)
    try:
        yield server, near, far
    finally:
        near.transport.abort(), far.transport.abort(), server.close()
        await asyncio.sleep(0)


# -- callbacks and tasks


@snippet
async def callbacks_and_timers(loop):
    seen, context = [], contextvars.copy_context()
    timer = loop.call_at(due := loop.time() + 0.02, seen.append, "at")
    loop.call_later(0.01, seen.append, "later")
    (cancelled := loop.call_later(0.005, seen.append, "never")).cancel()
    loop.call_soon(seen.append, "soon", context=context)
    loop.call_soon_threadsafe(seen.append, "threadsafe")
    await until(lambda: "at" in seen)
    return seen, timer.when() == due, loop.time() >= due - 0.001, cancelled.cancelled()


@snippet
async def state_of_the_loop(loop):
    loop.set_debug(False)
    nested = outcome(loop.run_until_complete, loop.create_future())
    return loop.is_running(), loop.is_closed(), loop.get_debug(), loop.slow_callback_duration, nested


@snippet
async def task_factory(loop):
    made = []

    def factory(loop, coroutine, **options):
        made.append(coroutine.__name__)
        return asyncio.Task(coroutine, loop=loop, **options)

    before, refused = loop.get_task_factory(), outcome(loop.set_task_factory, 3)
    loop.set_task_factory(factory)
    task = loop.create_task(asyncio.sleep(0, "result"), name="named")
    is_set = loop.get_task_factory() is factory
    loop.set_task_factory(None)
    return before, refused, is_set, made, task.get_name(), task in asyncio.all_tasks(), await task


@snippet
async def eager_tasks(loop):
    async def note():
        seen.append("task")

    seen = []
    loop.set_task_factory(getattr(asyncio, "eager_task_factory", None))
    task = asyncio.create_task(note())
    loop.set_task_factory(None)
    seen.append("creator")
    await task
    return seen, isinstance(task, asyncio.Task)


@snippet
async def task_with_its_own_context(loop):
    variable, context = contextvars.ContextVar("variable"), contextvars.Context()

    async def change():
        await asyncio.sleep(0.01)
        before = variable.get("empty")
        variable.set("task")
        return before, abs(loop.time() - begin) < 5

    variable.set("creator")
    begin = contextvars.Context().run(loop.time)
    return await loop.create_task(change(), context=context), context[variable], variable.get()


@snippet
async def exception_handler(loop):
    async def fail():
        raise KeyError

    seen, before = [], loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: seen.append(type(context.get("exception"))))
    loop.call_soon(lambda: 1 / 0)
    await until(lambda: seen)
    loop.call_exception_handler({"message": "a note"})
    loop.create_task(fail())
    await until(lambda: KeyError in seen)
    loop.set_exception_handler(None)
    return before, seen


@with_patches
async def default_handler_takes_a_broken_connection(loop):
    return loop.default_exception_handler({"message": "a note", "exception": ConnectionResetError()})


@with_patches
async def signal_handlers(loop):
    seen = []
    loop.add_signal_handler(signal.SIGUSR1, seen.append, "loop")
    signal.raise_signal(signal.SIGUSR1)
    await until(lambda: seen)
    removed = [loop.remove_signal_handler(signal.SIGUSR1) for _ in range(2)]
    before = signal.signal(signal.SIGUSR1, handler := lambda *_: seen.append("plain"))
    signal.raise_signal(signal.SIGUSR1)
    return (
        seen,
        removed,
        before,
        signal.getsignal(signal.SIGUSR1) is handler,
        signal.signal(signal.SIGUSR1, before) is handler,
    )


@with_patches
async def nothing_to_stop_reading(loop):
    return loop.remove_reader(0)


# -- executors


@snippet
async def initializer_runs_before_the_first_job(loop):
    seen = []
    with ThreadPoolExecutor(1, initializer=seen.append, initargs=["initializer"]) as pool:
        for name in ("first", "second"):
            await loop.run_in_executor(pool, seen.append, name)
    return seen, outcome(loop.run_in_executor, pool, print)


@snippet
async def default_executor_with_one_thread(loop):
    seen, local = [], threading.local()
    loop.set_default_executor(ThreadPoolExecutor(1, initializer=lambda: setattr(local, "note", seen.append)))
    await asyncio.gather(*(asyncio.to_thread(lambda n=n: local.note(n)) for n in range(8)))
    loop.run_in_executor(None, seen.append, "last")
    await loop.shutdown_default_executor()
    return list(seen), outcome(loop.set_default_executor, None)


@snippet
async def waiting_job_is_cancelled(loop):
    seen = []
    with ThreadPoolExecutor(1) as pool:
        first = loop.run_in_executor(pool, time.sleep, 0.2)
        loop.run_in_executor(pool, seen.append, "cancelled").cancel()
        await asyncio.gather(first, loop.run_in_executor(pool, seen.append, "third"))
    return seen


@with_patches
async def shutdown_waits_for_jobs(loop):
    seen = []
    with ThreadPoolExecutor(1) as pool:
        jobs = [loop.run_in_executor(pool, seen.append, number) for number in range(3)]
    return list(seen), await asyncio.gather(*jobs), seen


@with_patches
async def shutdown_cancels_waiting_jobs(loop):
    pool = ThreadPoolExecutor(1)
    jobs = [loop.run_in_executor(pool, time.sleep, 0.2) for _ in range(3)]
    pool.shutdown(cancel_futures=True)
    await asyncio.wait(jobs)
    return [job.cancelled() for job in jobs[1:]]


@with_patches
async def job_has_a_clock_but_no_running_loop(loop):
    def work():
        end = time.monotonic() + 0.02
        while time.monotonic() < end:
            time.sleep(0.005)
        return outcome(asyncio.get_running_loop), outcome(queue.SimpleQueue().get, True, 0.001)

    return await asyncio.to_thread(work)


# -- servers and connections


@snippet
async def addresses(loop):
    async with connection() as (server, near, far):
        here, there = ([one.transport.get_extra_info(name) for name in ("sockname", "peername")] for one in (near, far))
        own = near.transport.get_extra_info("socket")
        resolved = await loop.getaddrinfo(b"localhost", 80, family=socket.AF_INET, type=socket.SOCK_STREAM)
        return (
            here == there[::-1] == [own.getsockname(), own.getpeername()],
            here[1] == server.sockets[0].getsockname() != here[0],
            outcome(server.sockets[0].getpeername),
            near.transport.get_extra_info("peercert", "default"),
            resolved[0],
        )


@snippet
async def socket_of_a_connection(loop):
    async with connection() as (_, near, far):
        own = near.transport.get_extra_info("socket")
        own.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, True)
        own.setblocking(False), own.settimeout(0)
        own.shutdown(socket.SHUT_WR)
        await until(lambda: far.events)
        options = (
            own.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE),
            own.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY),
        )
        return (
            options,
            own.family,
            own.type,
            own.proto,
            own.gettimeout(),
            own.get_inheritable(),
            type(own.fileno()),
            list(far.events),
        )


@snippet
async def server_starts_and_closes(loop):
    server = await loop.create_server(Recorder, HOST, 0, start_serving=False)
    address = server.sockets[0].getsockname()
    seen = [server.is_serving(), await awaited(loop.create_connection(Recorder, *address))]
    await server.start_serving()
    seen += [server.is_serving(), server.get_loop() is loop, await awaited(loop.create_server(Recorder, *address))]
    serving = loop.create_task(server.serve_forever())
    await asyncio.sleep(0)
    server.close()
    await asyncio.wait([serving])
    await server.wait_closed()
    return seen, serving.cancelled(), server.sockets, await awaited(asyncio.open_connection(*address))


@snippet
async def wait_closed_with_an_open_connection(loop):
    async with connection() as (server, _, far):
        server.close()
        closed = loop.create_task(server.wait_closed())
        await asyncio.sleep(0.02)
        was_done = closed.done()
        far.transport.close()
        await closed
        return was_done


@snippet
async def server_ends_its_connections(loop):
    if sys.version_info < (3, 13):
        return None
    seen = []
    for end in (lambda server: server.close_clients(), lambda server: server.abort_clients()):
        async with connection() as (server, _, far):
            end(server)
            await until(lambda: far.events)
            seen.append(far.events)
    return seen


@snippet
async def writes_and_end_of_stream(loop):
    async with connection() as (_, near, far):
        transport = near.transport
        transport.write(memoryview(b"a")), transport.writelines([b"b", bytearray(b"c")])
        seen = [outcome(transport.write, "text"), transport.can_write_eof()]
        transport.write_eof()
        seen.append(outcome(transport.write, b"late"))
        await until(lambda: far.events)
        far.transport.write(b"answer"), far.transport.close()
        await until(lambda: near.events)
        return seen, far.data, near.data, transport.is_closing(), far.transport.is_closing()


@snippet
async def flow_control(loop):
    async with connection() as (_, near, far):
        seen = [near.transport.get_write_buffer_limits(), near.transport.get_write_buffer_size()]
        for limits in ({"high": 1000}, {"low": 10}, {"high": 0}):
            near.transport.set_write_buffer_limits(**limits)
            seen.append(near.transport.get_write_buffer_limits())
        far.transport.pause_reading()
        near.transport.write(b"data")
        await asyncio.sleep(0.1)
        seen += [far.transport.is_reading(), far.data]
        far.transport.resume_reading()
        await until(lambda: far.data)
        return seen, far.transport.is_reading()


@snippet
async def change_to_a_buffered_protocol(loop):
    class Buffered(asyncio.BufferedProtocol):
        data, buffer = b"", bytearray(3)

        def get_buffer(self, _):
            return self.buffer

        def buffer_updated(self, size):
            self.data += self.buffer[:size]

    async with connection() as (_, near, far):
        far.transport.set_protocol(buffered := Buffered())
        near.transport.write(b"more than fits")
        await until(lambda: len(buffered.data) == 14)
        return far.transport.get_protocol() is buffered, buffered.data, far.data


@snippet
async def exception_in_a_protocol_ends_its_connection(loop):
    class Failing(Recorder):
        def data_received(self, data):
            raise KeyError

    seen = []
    loop.set_exception_handler(lambda _, context: seen.append(type(context["exception"])))
    async with connection(Failing()) as (_, near, far):
        near.transport.write(b"data")
        await until(lambda: near.events and far.events)
        return seen, list(far.events)


@snippet
async def streams(loop):
    async def echo(reader, writer):
        writer.write(await reader.readline())
        await writer.drain()
        writer.close()

    async with await asyncio.start_server(echo, HOST, 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(b"line\n")
        answer = await reader.read()
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
        return answer
