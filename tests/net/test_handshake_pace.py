"""A port for many clients spreads their TLS handshakes over the iterations of the event loop."""

import asyncio
import logging
import socket
import ssl
import struct
import sys
from contextlib import ExitStack, asynccontextmanager, suppress

import pytest
import trustme

from pyraft.host import Limits
from pyraft.net.quiet_log import QuietLog
from pyraft.net.tcp import TcpServer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="handshakes are not paced on Windows")


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    crashes = []
    with asyncio.Runner(loop_factory=pytest.importorskip(request.param).new_event_loop) as runner:
        runner.get_loop().set_exception_handler(lambda _, details: crashes.append(details))
        yield lambda scenario: runner.run(asyncio.wait_for(scenario, 20))
    assert not crashes


@asynccontextmanager
async def connected(count, seconds=600):
    """Yield a server, `count` silent connections to it, and a list that grows with each handshake that it begins."""
    context, begun = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), []
    trustme.CA().issue_cert("node").configure_cert(context)
    context.sni_callback = lambda *_: begun.append(None)
    log, limits = QuietLog(logging.getLogger("port")), Limits(handshake_seconds=seconds)
    server = TcpServer(
        socket.AF_INET, ("127.0.0.1", 0), asyncio.Protocol, context, log, limits, handshake_room=lambda: 100
    )
    with ExitStack() as stack:
        ends = [stack.enter_context(socket.create_connection(server.place)) for _ in range(count)]
        for end in ends:
            end.setblocking(False)
        for _ in range(count + 20):
            await asyncio.sleep(0)
        try:
            yield server, ends, begun
        finally:
            await server.close()


def greet(ends):
    sent = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname="node").do_handshake()
    hello = sent.read()
    for end in ends:
        end.sendall(hello)


async def until_closed(end):
    with suppress(ConnectionResetError):
        while await asyncio.get_running_loop().sock_recv(end, 4096):
            pass


def test_at_most_four_tls_handshakes_begin_per_event_loop_iteration(run):
    async def scenario():
        async with connected(50) as (_, ends, begun):
            for end in ends[:5]:  # These are reset, and the next five stay silent.
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                end.close()
            greet(ends[10:])
            steps = []
            while (before := len(begun)) < 40:
                await asyncio.sleep(0)
                steps.append(len(begun) - before)
            assert max(steps) == 4

    run(scenario())


def test_a_connection_that_never_begins_its_tls_handshake_is_closed_after_the_timeout(run, caplog):
    async def scenario():
        async with connected(1, seconds=0.01) as (_, ends, _):
            await until_closed(ends[0])

    run(scenario())
    assert "has not begun its TLS handshake" in caplog.text


@pytest.mark.parametrize("iterations", range(6))
def test_closing_the_server_closes_connections_that_wait_for_their_handshake(run, iterations):
    async def scenario():
        async with connected(30) as (server, ends, _):
            greet(ends[5:])
            for _ in range(iterations):
                await asyncio.sleep(0)
            await server.close()
            for end in ends:
                await until_closed(end)

    run(scenario())
