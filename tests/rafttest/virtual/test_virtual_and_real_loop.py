"""The virtual loops do what asyncio's own loop does, or refuse the call. `.ci/extended newest` runs this file too."""

import asyncio
import inspect
import socket
from asyncio.trsock import TransportSocket

import loop_snippets
import pytest
from loop_snippets import NEEDS_PATCHES, SNIPPETS, Recorder, connection

from rafttest import loop_sim, service
from rafttest.loop_sim.options import FAULT_SHARES

pytestmark = pytest.mark.slow


class FinishedError(Exception):
    pass


def on_real_loop(snippet):
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        return runner.run(snippet(runner.get_loop()))


def in_simulated_node(snippet):
    """Return what `snippet` returns in a node of `sim-loop`, or the violation that it causes."""
    results = []

    class Snippet(loop_sim.Program):
        async def start(self, place):
            results.append(await snippet(asyncio.get_running_loop()))
            raise FinishedError

        def make_call(self, random, number):
            return None

        async def call(self, node, call):
            return None

    result = loop_sim.run(1, program=Snippet(), size=1, without=FAULT_SHARES, pages=None)
    return results[0] if "FinishedError" in result.violation.detail else result.violation


@pytest.mark.parametrize("snippet", SNIPPETS + NEEDS_PATCHES)
def test_asyncio_snippet_gives_the_same_result_in_sim_loop_as_on_a_real_loop(snippet):
    assert in_simulated_node(snippet) == on_real_loop(snippet)


@pytest.mark.parametrize("snippet", SNIPPETS)
def test_asyncio_snippet_gives_the_same_result_on_the_pytest_fixtures_loop_as_on_a_real_loop(snippet):
    async def main():
        return await snippet(asyncio.get_running_loop())

    assert service.run(main()) == on_real_loop(snippet)


def uncompared_methods():
    """Yield each public method of asyncio's loop, transport, server and socket that no snippet calls."""
    source = inspect.getsource(loop_snippets)
    classes = {"loop": asyncio.SelectorEventLoop, "transport": asyncio.Transport, "server": asyncio.Server}
    for owner, cls in (classes | {"socket": TransportSocket}).items():
        for name, _ in inspect.getmembers(cls, inspect.isfunction):
            is_compared = f".{name}(" in source or f".{name}," in source or f".{name})" in source
            if (owner, name) == ("loop", "close") or not (name.startswith("_") or is_compared):
                yield owner, name


@pytest.mark.parametrize(("owner", "name"), [one for one in uncompared_methods() if one[1] != "getsockbyname"])
def test_unsimulated_asyncio_method_is_reported_as_unsupported_with_the_callers_line(owner, name):
    # `getsockbyname` has no case here, because it fails on a real socket too.
    async def call_method(loop):
        async with connection() as (server, near, _):
            owners = {"loop": loop, "transport": near.transport, "server": server}
            method = getattr(owners.get(owner) or near.transport.get_extra_info("socket"), name)
            await method(*[Recorder, "a real socket"][: 0 if owner == "socket" else 2])

    violation = in_simulated_node(call_method)
    assert violation.invariant == "unsupported"
    assert f"at test_virtual_and_real_loop.py:{call_method.__code__.co_firstlineno + 4}, which" in violation.detail


@pytest.mark.parametrize(
    "use",
    [
        lambda own: own.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF),
        lambda own: own.shutdown(socket.SHUT_RDWR),
    ],
)
def test_unsimulated_socket_operations_are_reported_as_unsupported(use):
    async def snippet(_):
        async with connection() as (_, near, _):
            use(near.transport.get_extra_info("socket"))

    assert in_simulated_node(snippet).invariant == "unsupported"


def test_two_servers_on_one_port_are_refused():
    async def snippet(loop):
        for _ in range(2):
            await loop.create_server(Recorder, "127.0.0.1", 7000, reuse_port=True)

    violation = in_simulated_node(snippet)
    assert violation.invariant == "unsupported"
    assert "shares a port" in violation.detail


def test_an_exception_handler_that_fails_is_a_violation():
    async def snippet(loop):
        loop.set_exception_handler(lambda *_: 1 / 0)
        loop.call_exception_handler({"message": "a note"})
        await asyncio.sleep(5)

    assert "ZeroDivisionError" in in_simulated_node(snippet).detail
