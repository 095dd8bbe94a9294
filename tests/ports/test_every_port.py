"""Connection limits, timeouts, fork safety and access checks on each kind of listening port."""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import ExitStack, suppress

import aiohttp
import pytest
from each_port import OPENERS, TOKEN, opened, trusting
from token_files import replace_tokens
from waiting import until

from pyraft.admin import HttpPort, http_port
from pyraft.host import new_event_loop
from pyraft.net.limits import Limits

WITH_TLS = [f"{name}, TLS" for name in OPENERS if name != "shardkv page"]
ALL = [*OPENERS, *WITH_TLS]
HTTP = ["admin", "raftexample", "shardkv page"]
MOST = 128 + Limits().handshakes
"""Sockets that strangers may have at a port."""


def run(scenario):
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(asyncio.wait_for(scenario, 30))


async def connect(stack, port, says=b""):
    end = stack.enter_context(socket.socket())
    end.setblocking(False)
    await asyncio.get_running_loop().sock_connect(end, ("127.0.0.1", port.number))
    end.send(says)
    for _ in range(3):
        await asyncio.sleep(0)
    return end


async def status(url, **headers):
    async with aiohttp.ClientSession() as session, session.get(url, headers=headers, ssl=False) as response:
        return response.status


@pytest.mark.slow
@pytest.mark.parametrize("name", ALL)
def test_unauthenticated_connections_are_capped_and_evict_no_authenticated_one(tmp_path, name):
    refused = b"GET /-/status HTTP/1.1\r\nHost: other.example\r\n\r\n"
    # The unauthenticated connections send nothing, begin a TLS handshake, or stay open after a refused request.
    sayings = [b"", b"\x16\x03\x01"] if name in WITH_TLS else [b"", refused]

    async def scenario():
        async with opened(name, tmp_path) as port:
            known = port.sockets()
            assert len(known) > 1
            for says in sayings:
                with ExitStack() as stack:
                    for _ in range(MOST + 60):
                        await connect(stack, port, says)
                    await port.call()
                    assert known <= port.sockets()
                    assert len(port.sockets() - known) <= MOST
                    if port.url:
                        assert await status(port.url, Authorization=f"Bearer {TOKEN}") == 200, "a new caller gets in"

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["admin, TLS", "raftexample, TLS"])
def test_connections_that_only_did_a_health_check_are_capped_as_unauthenticated(tmp_path, name):
    async def scenario():
        async with opened(name, tmp_path) as port:
            known, context, writers = port.sockets(), trusting(), []
            for number in range(150):
                reader, writer = await asyncio.open_connection("127.0.0.1", port.number, ssl=context)
                writers.append(writer)
                writer.write(b"GET /-/health HTTP/1.1\r\nHost: x\r\n\r\n")
                assert b" 200 " in await reader.readline()
                # Half of the clients make the server close the connection, and then never finish the TLS shutdown.
                if number % 2:
                    writer.transport.pause_reading()
                    writer.write(b"GET /-/health HTTP/1.0\r\n\r\n")
            await port.call()
            assert known <= port.sockets()
            assert len(port.sockets()) <= 1 + 128
            for writer in writers:
                writer.transport.abort()

    run(scenario())


@pytest.mark.long
def test_a_connection_that_does_not_finish_its_tls_handshake_is_closed(tmp_path):
    async def check(name):
        (tmp_path / name).mkdir()
        async with opened(name, tmp_path / name) as port:
            with ExitStack() as stack:
                ends = [await connect(stack, port, says) for says in (b"", b"\x16\x03\x01")]
                async with asyncio.timeout(3 * Limits().handshake_seconds):
                    for end in ends:
                        with suppress(ConnectionResetError):
                            assert await asyncio.get_running_loop().sock_recv(end, 100) == b""
            await port.call()

    async def scenario():
        # All ports are tested concurrently, because each waits for the real TLS handshake timeout.
        await asyncio.gather(*map(check, WITH_TLS))

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("name", HTTP)
def test_a_connection_that_does_not_finish_its_http_request_is_closed(tmp_path, name, monkeypatch):
    add = HttpPort.add

    def add_long_ago(self, connection, transport):
        add(self, connection, transport)
        self._strangers[connection] -= 30

    monkeypatch.setattr(http_port, "_SWEEP_SECONDS", 0.02)

    async def scenario():
        async with opened(name, tmp_path) as port:
            known = port.sockets()
            monkeypatch.setattr(HttpPort, "add", add_long_ago)
            with ExitStack() as stack, suppress(ConnectionResetError):
                end = await connect(stack, port, b"GET / HT")
                assert await asyncio.get_running_loop().sock_recv(end, 100) == b""
            await until(lambda: port.sockets() == known)

    run(scenario())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("name", ALL)
def test_a_forked_child_inherits_no_listening_or_accepted_socket_of_a_port(tmp_path, name):
    async def scenario():
        async with opened(name, tmp_path) as port:
            known = port.sockets()
            with ExitStack() as stack:
                await connect(stack, port)
                await until(lambda: port.sockets() > known)
                if (child := os.fork()) == 0:
                    try:
                        os._exit(len(port.sockets()))
                    finally:
                        os._exit(99)
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
            await port.call()
            assert known <= port.sockets()

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("name", HTTP)
def test_without_tokens_a_foreign_host_or_origin_header_is_refused(tmp_path, name):
    async def scenario():
        async with opened(name, tmp_path, has_tokens=False) as port:
            assert await status(port.url, Host="other.example") == 421
            assert await status(port.url, Origin="http://other.example") == 403
            assert await status(port.url, Host=f"localhost:{port.number}") == 200

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["admin", "raftexample"])
def test_a_token_removed_from_its_file_is_refused_on_an_open_connection(tmp_path, name):
    async def scenario():
        async with opened(name, tmp_path) as port:
            replace_tokens(tmp_path / "tokens", f"me admin new-{TOKEN}")
            while await status(port.url, Authorization=f"Bearer new-{TOKEN}") != 200:
                await asyncio.sleep(0.05)
            with pytest.raises(aiohttp.ClientResponseError, match="401"):
                await port.call()  # on the connection that was admitted before

    run(scenario())
