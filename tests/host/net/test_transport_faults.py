"""`Transport` under faults: reconnecting, refusing bad handshakes and frames, removed peers, and start errors."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest
from transport_hosts import (
    Host,
    Wire,
    alone,
    append,
    changed,
    heartbeat,
    hosts,
    identity,
    intruder,
    listening,
    run,
    running,
    said_by,
    stand_in,
    stranger,
    until,
)

from pyraft.host.net.frames import Lane, encode_hello
from pyraft.host.net.nodes import Node
from pyraft.net.framing import Kind, encode_frame
from pyraft.net.limits import Limits
from pyraft.net.refusal import Refusal
from pyraft.processes import free_ports
from raftpb import StepError, encode_message


@asynccontextmanager
async def peer_that_starts_again(one: Host) -> AsyncIterator[Host]:
    """The second process of node 2. `one` is connected to the first, whose end was lost on the way."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        wire = Wire(reader, writer)
        await wire.frame()
        wire.write(encode_hello(Kind.WELCOME, Lane.MESSAGES, said_by(2, 1, address)))
        old.append(wire)  # its process dies now, and no sign of that gets through

    old: list[Wire] = []
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    address = "{}:{}".format(*server.sockets[0].getsockname())
    one.meet(2, address)
    await until(lambda: one.connected(2))
    server.close()
    again = Host(identity(2, start=2))
    await again.start(address)
    again.meet(1, one.address)
    yield again
    await again.close()
    await old[0].close()


def test_a_stale_connection_is_replaced_when_the_restarted_peer_connects() -> None:
    async def test() -> None:
        one = Host(1, Limits(ping_seconds=60))
        async with running(one), peer_that_starts_again(one) as again:
            await until(lambda: again.connected(1) and again.transport.peers()[1].heard)
            one.send(0, heartbeat(1, 2))
            await until(lambda: again.received == [(0, heartbeat(1, 2))])

    run(test())


def test_a_restarted_peer_connecting_during_close_causes_no_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        one = Host(1, Limits(ping_seconds=60))
        closing: list[Coroutine[Any, Any, None]] = []
        errors: list[dict[str, Any]] = []

        def learn(node: Node, learn: Callable[[Node], None] = one.nodes.learn) -> None:
            learn(node)
            if node.incarnation == 2 and not closing:
                closing.append(one.transport.close())
                closing[0].send(None)  # up to where it waits first

        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        monkeypatch.setattr(one.nodes, "learn", learn)
        await one.start()
        async with peer_that_starts_again(one):
            await until(lambda: bool(closing))
            await asyncio.create_task(closing[0])
        assert not errors

    run(test())


class TestReconnecting:
    def test_the_transport_reconnects_to_a_restarted_peer(self) -> None:
        async def test() -> None:
            one, two, again = Host(1), Host(2), Host(identity(2, start=2))
            async with running(one):
                address = await two.start()
                one.meet(2, address)
                await until(lambda: one.connected(2))
                one.send(5, heartbeat(1, 2))
                await until(lambda: len(two.received) == 1)
                await two.close()
                await until(lambda: not one.connected(2))
                assert (5, 2) in one.unreachable, "what was sent last may be lost"
                await again.start(address)
                await until(lambda: one.connected(2))
                one.send(0, heartbeat(1, 2, 3))
                await until(lambda: again.received == [(0, heartbeat(1, 2, 3))])
                await again.close()

        run(test())

    def test_an_incoming_connection_from_a_peer_skips_the_reconnect_backoff(self) -> None:
        async def test() -> None:
            patient = Limits(first_retry_seconds=60, last_retry_seconds=60)
            one, two = Host(1, patient), Host(2)
            address = f"127.0.0.1:{free_ports(1)[0]}"
            async with running(one):
                one.meet(2, address)
                await until(lambda: "cannot connect" in one.problem(2))
                await two.start(address)
                two.meet(1, one.address)
                await until(lambda: one.connected(2), seconds=5)
                assert one.transport.peers()[2].heard
                await two.close()

        run(test())

    @pytest.mark.slow
    def test_a_peer_that_answers_no_ping_is_disconnected(self) -> None:
        async def test() -> None:
            async def serve(_wire: Wire, _lane: Lane) -> None:
                await asyncio.sleep(20)  # a stopped process: its system accepts, it does not answer

            one = Host(1)
            async with stand_in(serve) as address, running(one):
                one.meet(2, address)
                await until(lambda: one.connected(2))
                await until(lambda: not one.connected(2), seconds=5)
                assert "no sign of life" in one.problem(2)

        run(test())

    def test_messages_go_to_the_new_address_of_a_peer_that_moved(self) -> None:
        async def test() -> None:
            moved = Host(identity(2, start=2))
            async with hosts(1, 2) as (one, two), running(moved):
                moved.meet(1, one.address)
                await until(lambda: moved.connected(1) and moved.transport.peers()[1].heard and one.connected(2))
                assert one.transport.peers()[2].address == moved.address
                one.send(0, heartbeat(1, 2))
                await until(lambda: moved.received == [(0, heartbeat(1, 2))])
                assert two.received == []

        run(test())

    def test_setting_the_same_peer_address_again_keeps_the_connection(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.meet(2, "node-2.example:1")
                one.meet(2, two.address)
                one.send(0, heartbeat(1, 2))
                await until(lambda: two.received == [(0, heartbeat(1, 2))])
                assert one.transport.peers()[2].dropped == 0

        run(test())

    def test_http_redirect_from_a_peer_address_is_reported_and_not_followed(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):

                async def handle(wire: Wire) -> None:
                    wire.write(
                        b"HTTP/1.1 307 Temporary Redirect\r\nLocation: http://%b/\r\n\r\n" % two.address.encode()
                    )
                    await wire.reader.read()

                async with listening(handle) as address:
                    one.meet(3, address)
                    await until(lambda: one.problem(3) == "expected a node, got HTTP")
                    assert not one.connected(3)

        run(test())


class TestRefusing:
    @pytest.mark.parametrize(
        ("changes", "code", "reason"),
        [
            pytest.param({"cluster": "other"}, Refusal.OTHER_NAME, "cluster 'c'", id="another cluster"),
            pytest.param({"to": 3}, Refusal.WRONG_NODE, "looked for node 3", id="another node"),
            pytest.param({"id": 1}, Refusal.SAME_ID, "they are node 1", id="itself"),
            pytest.param({"id": 9}, Refusal.REMOVED, "node 9 has been removed", id="a removed member"),
        ],
    )
    def test_a_hello_with_a_wrong_cluster_or_node_id_is_refused_logged_and_counted(
        self, changes: dict[str, object], code: Refusal, reason: str, caplog: pytest.LogCaptureFixture
    ) -> None:
        async def test() -> None:
            async with alone() as one, stranger(one.address) as wire:
                one.transport.forget_peer(9)
                wire.write(encode_hello(Kind.HELLO, Lane.MESSAGES, changed(said_by(2, 1), **changes)))
                found, text = await wire.refusal()
                assert found is code
                assert reason in text
                assert text in caplog.text
                assert one.transport.refusals == {code: 1}

        run(test())

    def test_node_refused_repeatedly_by_a_peer_shows_the_reason_in_its_peer_status_and_logs_it_once(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        async def test() -> None:
            one, other = Host(1), Host(identity(2, cluster="other\n"))
            async with running(one, other):
                one.meet(2, other.address)
                await until(lambda: "refused: node 1 is of cluster 'c' and node 2" in one.problem(2))
                assert "'other\\n'" in one.problem(2)
                await until(lambda: other.transport.refusals[Refusal.OTHER_NAME] > 3)  # several attempts

        run(test())
        assert sum("trying again" in record.getMessage() for record in caplog.records) == 1
        assert sum("no connection with" in record.getMessage() for record in caplog.records) == 1

    def test_a_connection_over_the_limit_is_refused_as_busy(self) -> None:
        async def test() -> None:
            async with alone(Limits(connections=1)) as one, intruder(one), stranger(one.address) as wire:
                wire.write(encode_hello(Kind.HELLO, Lane.MESSAGES, said_by(3, 1)))
                assert (await wire.refusal())[0] is Refusal.BUSY

        run(test())

    def test_second_connection_from_the_same_peer_replaces_the_first(self) -> None:
        async def test() -> None:
            async with alone(Limits(connections=1)) as one, intruder(one) as older, intruder(one) as newer:
                assert await older.ended()
                newer.send_messages(heartbeat(2, 1))
                await until(lambda: len(one.received) == 1)

        run(test())

    def test_invalid_frames_are_counted_and_the_next_message_arrives(self, caplog: pytest.LogCaptureFixture) -> None:
        async def test() -> None:
            async with alone() as one, intruder(one) as wire:
                wire.send(Kind.TAKEN, b"hello")
                for garbage in (b"", bytes(7), bytes(12) + b"\x00\x00\x00\x32" + b"\xff" * 50):
                    wire.send(Kind.MESSAGES, garbage)
                wire.send_messages(heartbeat(3, 1), heartbeat(2, 1))
                await until(lambda: one.received == [(0, heartbeat(2, 1))])
                assert one.refused(2) == 5

        run(test())
        assert "refused what node 2 sent: expected a message of node 2" in caplog.text

    @pytest.mark.long
    def test_a_flood_of_invalid_frames_does_not_starve_other_peers(self) -> None:
        async def test() -> None:
            async with hosts(1, 3, limits=Limits()) as (one, three), intruder(one) as wire:
                one.transport.set_peer(2)
                nonsense = encode_frame(Kind.MESSAGES, b"nonsense")

                async def flood() -> None:
                    while True:
                        wire.write(nonsense * 10_000)
                        await wire.writer.drain()

                flooding = asyncio.create_task(flood())
                for term in range(1, 21):
                    three.send(0, heartbeat(3, 1, term))
                    await until(lambda term=term: len(one.received) == term, seconds=1)  # type: ignore[misc]
                assert one.refused(2) > 100
                flooding.cancel()

        run(test())

    def test_messages_that_raise_step_error_are_counted_and_the_connection_stays_open(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                two.raises = StepError("no")
                one.send(0, heartbeat(1, 2))
                one.send(0, heartbeat(1, 2))
                await until(lambda: two.refused(1) == 2)
                assert one.connected(2)

        run(test())

    @pytest.mark.parametrize("lane", [Lane.MESSAGES, Lane.SNAPSHOT])
    def test_a_frame_over_the_limit_ends_the_connection(self, lane: Lane) -> None:
        async def test() -> None:
            async with alone() as one, intruder(one, lane) as wire:
                wire.write((2**20 + 1).to_bytes(4, "big") + bytes(5))
                assert await wire.ended()
                await until(lambda: one.refused(2) == 1)
                assert one.received == []

        run(test())

    def test_a_message_of_exactly_the_size_limit_is_delivered(self) -> None:
        async def test() -> None:
            limits = Limits(message_bytes=3 * 2**20)
            overhead = len(encode_message(append(2, 1, 2**21))) - 2**21
            longest = append(2, 1, limits.message_bytes - overhead)
            async with hosts(1, 2, limits=limits) as (one, two):
                two.send(0, longest)
                await until(lambda: one.received == [(0, longest)])

        run(test())

    @pytest.mark.slow
    def test_a_connection_without_a_complete_hello_is_closed(self) -> None:
        async def test() -> None:
            async with alone() as one, stranger(one.address) as silent, stranger(one.address) as slow:
                slow.write(encode_hello(Kind.HELLO, Lane.MESSAGES, said_by(2, 1))[:20])
                assert await silent.ended()
                assert await slow.ended()

        run(test())

    @pytest.mark.slow
    def test_a_connection_that_stays_silent_after_the_handshake_is_closed(self) -> None:
        async def test() -> None:
            async with alone(Limits(ping_seconds=0.1)) as one, intruder(one) as wire:
                assert await wire.ended()

        run(test())

    def test_an_exception_in_the_receive_callback_reaches_the_loop_exception_handler(self) -> None:
        async def test() -> None:
            crashes: list[object] = []
            asyncio.get_running_loop().set_exception_handler(lambda _, context: crashes.append(context["exception"]))
            async with hosts(1, 2) as (one, two):
                two.raises = RuntimeError("a bug")
                one.send(0, heartbeat(1, 2))
                await until(lambda: crashes == [two.raises])

        run(test())


class TestMembers:
    def test_a_removed_peer_is_refused_until_it_is_added_again(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.transport.forget_peer(2)
                assert one.transport.peers() == {}
                await until(lambda: "node 2 has been removed from the cluster" in two.problem(1))
                one.send(0, heartbeat(1, 2))
                one.send(0, one.snap(2))
                await until(lambda: one.snapshots == [(0, 2, False)])
                assert one.unreachable == [(0, 2)]
                one.transport.set_peer(2)
                await until(lambda: one.connected(2) and two.connected(1))
                assert one.received == two.received == []

        run(test())

    def test_a_node_does_not_add_itself_as_a_peer(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, _):
                one.meet(1, one.address)
                one.send(0, heartbeat(1, 1))
                assert list(one.transport.peers()) == [2]

        run(test())

    def test_transport_connects_to_a_peer_that_was_added_before_it_started(self) -> None:
        async def test() -> None:
            async with hosts(2) as (two,):
                one = Host(1)
                one.meet(2, two.address)
                async with running(one):
                    await until(lambda: one.connected(2))

        run(test())

    def test_an_invalid_peer_address_shows_in_the_peer_status_and_raises_nothing(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.meet(3, "http://user@127.0.0.1:1\n/../x")
                await until(lambda: "no address is known" in one.problem(3))
                one.send(0, heartbeat(1, 2))
                await until(lambda: len(two.received) == 1)

        run(test())


class TestStarting:
    @pytest.mark.parametrize(
        "address", ["127.0.0.1", "http://127.0.0.1:9021", "127.0.0.1:raft", ":1", "127.0.0.1:65536"]
    )
    def test_a_listen_address_that_is_not_host_and_port_is_refused(self, address: str) -> None:
        with pytest.raises(ValueError, match="host:port"):
            asyncio.run(Host(1).start(address))

    def test_a_port_in_use_is_an_error(self) -> None:
        async def test() -> None:
            async with hosts(1) as (one,):
                with pytest.raises(OSError, match=r"[Aa]ddress already in use"):
                    await Host(2).start(one.address)

        run(test())

    def test_listening_on_a_wildcard_address_requires_an_advertised_address(self) -> None:
        async def test() -> None:
            with pytest.raises(ValueError, match="other nodes can reach"):
                await Host(1).transport.start("0.0.0.0:0", insecure=True)
            one = Host(1, address="node-1.example:7")
            assert (await one.transport.start("0.0.0.0:0", insecure=True)).startswith("0.0.0.0:")
            assert one.nodes.me.address == "node-1.example:7"
            await one.close()

        run(test())


@pytest.fixture(autouse=True)
def _log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "pyraft.host")
