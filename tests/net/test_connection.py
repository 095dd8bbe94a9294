"""Peer connections: framing, keep-alive, slow links, invalid replies, and closing."""

from __future__ import annotations

import asyncio
import logging
import socket
from itertools import pairwise
from unittest.mock import Mock

import pytest
from transport_hosts import (
    Host,
    Wire,
    alone,
    append,
    frame_of,
    heartbeat,
    hosts,
    intruder,
    run,
    running,
    stand_in,
    stranger,
    until,
)
from virtual_time import run as run_in_virtual_time

from pyraft.host.net.frames import Lane
from pyraft.net import connection
from pyraft.net.connection import Connection
from pyraft.net.framing import Kind, encode_frame
from pyraft.net.limits import Limits
from raftpb import Entry, Message, MessageType


def test_large_messages_sent_together_are_split_into_several_frames() -> None:
    async def test() -> None:
        frames: list[int] = []

        async def serve(wire: Wire, _lane: Lane) -> None:
            while (frame := await wire.frame_of(Kind.MESSAGES)) is not None:
                frames.append(len(frame[1]))

        one = Host(1)
        async with stand_in(serve) as address, running(one):
            one.meet(2, address)
            await until(lambda: one.connected(2))
            for _ in range(10):
                one.send(0, append(1, 2, 60_000))
            await until(lambda: sum(frames) > 600_000)
            assert len(frames) == 3
            assert max(frames) <= 2**18

    run(test())


def test_messages_are_still_sent_to_a_peer_that_replies_with_invalid_frames(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        heard: list[int] = []

        async def serve(wire: Wire, _lane: Lane) -> None:
            for kind in (Kind.NODES, Kind.GROUP_REFUSED, Kind.MESSAGES, Kind.PONG):
                wire.send(kind, b"nonsense")
            while (frame := await wire.frame_of(Kind.MESSAGES)) is not None:
                heard.append(len(frame[1]))

        one = Host(1)
        async with stand_in(serve) as address, running(one):
            one.meet(2, address)
            await until(lambda: caplog.text.count("node 2 sent an invalid frame") == 2)
            one.send(0, heartbeat(1, 2))
            await until(lambda: len(heard) == 1)

    run(test())


def test_a_handshake_reply_from_the_wrong_node_is_reported_as_a_peer_problem() -> None:
    async def test() -> None:
        async def serve(wire: Wire, _lane: Lane) -> None:
            await wire.frame_of(Kind.HELLO)

        one = Host(1)
        async with stand_in(serve, node=3) as address, running(one):
            one.meet(2, address)
            await until(lambda: "expected node 2 to answer, got an answer of node 3" in one.problem(2))

    run(test())


def test_connect_tries_each_resolved_address_until_one_accepts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        one, two = Host(1), Host(2)
        async with running(one, two):
            port = int(two.address.rpartition(":")[2])
            found = [(socket.AF_INET, 1, 6, "", (host, port)) for host in ("127.0.0.2", "127.0.0.3", "127.0.0.1")]
            monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
            one.meet(2, f"two.example:{port}")
            await until(lambda: one.connected(2))

    run(test())


def test_close_does_not_wait_for_a_refused_connection_to_hang_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_GOODBYE_SECONDS", 600.0)

    async def test() -> None:
        async with alone() as one, stranger(one.address) as wire:
            wire.write(b"nonsense " * 10)
            assert await wire.frame_of(Kind.REFUSED) is not None
            assert one.transport._open_ones
            await one.close()
            assert not one.transport._open_ones

    run(test())


def test_adding_and_removing_peers_leaks_no_tasks_or_connections() -> None:
    async def test() -> None:
        async with hosts(1, 2) as (one, two):
            before = (len(asyncio.all_tasks()), len(one.transport._open_ones), len(two.transport._open_ones))
            for start in range(20):
                guest = Host(3 + start)
                async with running(guest):
                    guest.meet(1, one.address)
                    one.meet(guest.id, guest.address)
                    await until(lambda guest=guest: one.connected(guest.id) and guest.connected(1))  # type: ignore[misc]
                    one.transport.forget_peer(guest.id)
            await until(
                lambda: (
                    before == (len(asyncio.all_tasks()), len(one.transport._open_ones), len(two.transport._open_ones))
                )
            )

    run(test())


def test_error_in_handling_a_non_raft_message_is_reported_to_the_event_loop_and_delivery_continues() -> None:
    async def test() -> None:
        crashes: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: crashes.append(context["exception"]))
        async with hosts(1, 2) as (one, two):
            two.notes = None  # type: ignore[assignment]
            one.transport.send_note(2, 1, b"")
            await until(lambda: len(crashes) == 1)
            one.send(0, heartbeat(1, 2))
            await until(lambda: len(two.received) == 1)

    run(test())


def test_messages_that_arrive_byte_by_byte_are_delivered() -> None:
    async def test() -> None:
        async with alone() as one, intruder(one) as wire:
            messages = [heartbeat(2, 1, term) for term in range(1, 4)]
            for byte in b"".join(map(frame_of, messages)) + encode_frame(Kind.PING):
                wire.write(bytes((byte,)))
                await wire.writer.drain()
                await asyncio.sleep(0)
            assert await wire.frame_of(Kind.PONG) is not None
            assert one.received == [(0, message) for message in messages]

    run(test())


@pytest.fixture(autouse=True)
def _log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "pyraft.host")


def watched(unsent=lambda: 0, is_tls=False):
    """Return a connection and its transport, which swallows what is written but for `unsent()` bytes."""
    extra = {"sslcontext": object()} if is_tls else {}
    transport = Mock(get_write_buffer_size=unsent, is_closing=lambda: False, get_extra_info=extra.get)
    if is_tls:
        transport._ssl_protocol._transport = Mock(asyncio.Transport, get_write_buffer_size=unsent)
        transport.get_write_buffer_size = lambda: 0
    connection = Connection(Limits(), 100, {})
    connection.connection_made(transport)
    return connection, transport


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize("asks", [False, True])
def test_keep_alive_does_not_close_a_connection_while_a_large_write_makes_progress(asks, is_tls) -> None:
    """On a slow link, a keep-alive ping queues behind a large message, so its answer is late. The connection must not
    be taken for dead while bytes of that message are still going out.
    """

    async def scenario() -> None:
        now = asyncio.get_running_loop().time
        connection, _ = watched(lambda: max(0, int(60 - now())) * 10_000, is_tls)
        connection.write(bytes(600_000))
        connection.keep_alive(asks)
        await asyncio.sleep(65)
        assert not connection.has_ended
        await asyncio.sleep(25)
        assert connection.has_ended

    run_in_virtual_time(scenario())


@pytest.mark.parametrize("is_stuck", [False, True])
@pytest.mark.parametrize(("asks", "seconds"), [(True, 17), (False, 29)])
def test_keep_alive_closes_a_dead_connection_on_time_despite_continued_writes(asks, seconds, is_stuck):
    async def scenario():
        connection, transport = watched(lambda: is_stuck * sum(len(c.args[0]) for c in transport.write.call_args_list))
        connection.keep_alive(asks)
        data = bytes(2**20)
        for _ in range(seconds):
            connection.write(data)
            await asyncio.sleep(1)
        assert connection.has_ended

    run_in_virtual_time(scenario())


@pytest.mark.parametrize(("asks", "sign"), [(True, Kind.PING), (False, Kind.PONG)])
def test_keep_alive_frames_are_sent_while_a_frame_arrives_slowly(asks, sign):
    async def scenario():
        connection, transport = watched()
        connection.keep_alive(asks)
        for byte in encode_frame(Kind.MESSAGES, bytes(50))[:13]:
            connection.data_received(bytes([byte]))
            await asyncio.sleep(1)
        assert [call.args[0] for call in transport.write.call_args_list] == [encode_frame(sign)] * 3

    run_in_virtual_time(scenario())


@pytest.mark.parametrize("small", ["sender", "receiver"])
def test_an_append_over_the_message_size_limit_of_either_node_is_split(small):
    async def test():
        limits = Limits(message_bytes=200_000)
        one = Host(1, limits=limits if small == "sender" else Limits())
        two = Host(2, limits=limits if small == "receiver" else Limits())
        entries = [Entry(term=1 + index // 4, index=index, data=bytes(100_000)) for index in range(1, 12)]
        async with running(one, two):
            one.meet(2, two.address)
            await until(lambda: one.connected(2))
            one.send(0, Message(MessageType.MsgApp, 2, 1, 3, entries=entries))
            await until(lambda: [entry for _, m in two.received for entry in m.entries] == entries)
        for (_, before), (_, m) in pairwise(two.received):
            assert (m.log_term, m.index) == (before.entries[-1].term, before.entries[-1].index)

    run(test())


def test_sending_a_last_frame_to_a_peer_that_closed_its_socket_ends_the_connection_with_os_error() -> None:
    async def test() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            ours = Connection(Limits(), 100, {})
            await asyncio.get_running_loop().create_connection(lambda: ours, *listening.getsockname())
            listening.accept()[0].close()
            ours.finish(b"refused")  # which the closed socket answers with a reset
            assert isinstance(await ours.wait_ended(), OSError)

    run(test())


def test_ending_a_connection_raises_nothing_if_its_tls_transport_was_closed_twice():
    """Cancelling a connection attempt closes its asyncio TLS transport twice. In Python 3.11.2, `abort` on such a
    transport raises `AttributeError`, which a mock imitates here. `Connection.end` must tolerate that.
    """

    async def test():
        transport = Mock(get_extra_info=lambda _: None)
        one = Connection(Limits(), 100, {})
        one.connection_made(transport)
        transport._ssl_protocol, transport.abort.side_effect = None, AttributeError
        one.end(reason := ConnectionResetError("hung up"))
        one.connection_lost(None)
        assert await one.wait_ended() is reason

    run(test())
