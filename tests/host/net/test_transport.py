"""`Transport`: encoding, delivery of messages and snapshots, and reports of those that are dropped."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from raftpb_strategies import messages
from transport_hosts import (
    NOBODY,
    QUICK,
    Host,
    Wire,
    append,
    changed,
    heartbeat,
    hosts,
    run,
    running,
    said_by,
    stand_in,
    until,
)

from pyraft.disk.identity import normalize_address
from pyraft.host.net.frames import Lane, decode_hello, decode_messages, encode_hello, encode_messages, pack_message
from pyraft.host.net.incoming import Incoming
from pyraft.net.framing import FrameError, Kind
from pyraft.net.limits import Limits
from raftpb import Message, MessageType, StepError, decode_message, encode_message


def body(frame: bytes) -> bytes:
    return frame[9:]


def incoming(me: Host) -> Incoming:
    return me.transport._incoming


class TestFrames:
    @pytest.mark.slow
    @given(st.integers(0, 2**63 - 1), st.integers(0, 2**32 - 1), messages)
    def test_message_round_trips_with_the_ids_of_its_group_and_of_that_groups_history(
        self, group: int, founding: int, message: Message
    ) -> None:
        frame = b"".join(encode_messages([pack_message(group, founding, encode_message(message))]))
        [(group_read, founding_read, data)] = decode_messages(body(frame))
        assert (group_read, founding_read, decode_message(data)) == (group, founding, message)

    @given(st.binary(max_size=40))
    def test_arbitrary_bytes_decode_or_raise_frame_error(self, data: bytes) -> None:
        try:
            found = decode_messages(data)
        except FrameError:
            return
        assert b"".join(pack_message(*piece) for piece in found) == data

    @pytest.mark.parametrize("kind", [MessageType.MsgProp, MessageType.MsgReadIndex, MessageType.MsgTransferLeader])
    def test_a_forwarded_message_keeps_its_original_sender(self, kind: MessageType) -> None:
        message = Message(kind, to=1, from_=3)
        assert incoming(Host(1)).read_message(2, encode_message(message)) == message

    @pytest.mark.parametrize(
        "message",
        [
            pytest.param(heartbeat(3, 1), id="another's sender"),
            pytest.param(heartbeat(2, 3), id="another's address"),
            pytest.param(Message(MessageType.MsgProp, to=3, from_=2), id="a proposal for another"),
        ],
    )
    def test_a_message_whose_sender_or_recipient_does_not_match_the_connection_is_refused(
        self, message: Message
    ) -> None:
        with pytest.raises(FrameError, match="expected a message"):
            incoming(Host(1)).read_message(2, encode_message(message))

    def test_a_msg_snap_without_a_snapshot_is_reported_as_failed_and_not_sent(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.send(0, Message(MessageType.MsgSnap, to=2, from_=1))
                await until(lambda: one.snapshots == [(0, 2, False)])
                assert two.received == []

        run(test())

    def test_out_of_range_group_id_is_refused_when_encoding_or_decoding_a_message(self) -> None:
        with pytest.raises(FrameError, match="group"):
            decode_messages(b"\x80" + bytes(7) + pack_message(0, 0, b"")[8:])
        with pytest.raises(ValueError, match="group"):
            pack_message(2**63, 0, b"")


class TestHello:
    @pytest.mark.slow
    @given(st.text(max_size=30), st.integers(1, 2**63 - 1), st.integers(0, 2**63 - 1), st.sampled_from(Lane))
    def test_a_hello_round_trips(self, cluster: str, node: int, to: int, lane: Lane) -> None:
        hello = changed(said_by(1, to), cluster=cluster, id=node)
        assert decode_hello(body(encode_hello(Kind.HELLO, lane, hello))) == (lane, hello)

    @pytest.mark.parametrize(
        ("at", "data", "reason"),
        [
            pytest.param(0, b"P", "hello of a node", id="magic"),
            pytest.param(9, b"\x02", "protocol 1 and the other 2", id="version"),
            pytest.param(10, b"\x09", "lane", id="lane"),
            pytest.param(11, b"\x80", "looks for another", id="a node beyond 2^63"),
            pytest.param(19, b"\xff", "at most 200 bytes", id="length of a text"),
            pytest.param(21, b"\xff", "UTF-8", id="text"),
        ],
    )
    def test_a_hello_with_an_invalid_field_raises_frame_error(self, at: int, data: bytes, reason: str) -> None:
        said = bytearray(body(encode_hello(Kind.HELLO, Lane.MESSAGES, said_by(1, 2))))
        said[at : at + len(data)] = data
        with pytest.raises(FrameError, match=reason):
            decode_hello(bytes(said))

    def test_a_truncated_or_overlong_hello_raises_frame_error(self) -> None:
        said = body(encode_hello(Kind.HELLO, Lane.MESSAGES, said_by(1, 2)))
        for length in range(len(said)):
            with pytest.raises(FrameError):
                decode_hello(said[:length])
        with pytest.raises(FrameError, match="the end"):
            decode_hello(said + b"\x00")


class TestPeerUrl:
    @pytest.mark.parametrize(
        ("said", "meant"),
        [
            ("127.0.0.1:9021", "127.0.0.1:9021"),
            ("http://Node-1.example:80/", "node-1.example:80"),
            ("[::1]:9021", "[::1]:9021"),
            ("localhost:1", "127.0.0.1:1"),
        ],
    )
    def test_normalize_address_returns_the_canonical_host_and_port(self, said: str, meant: str) -> None:
        assert normalize_address(said) == meant

    @pytest.mark.parametrize(
        "address",
        [
            "",
            "127.0.0.1",
            "http://127.0.0.1",
            ":9021",
            "127.0.0.1:99999",
            "user@127.0.0.1:9021",
            "127.0.0.1:9021/raft",
            "127.0.0.1:9021?x",
            "0.0.0.0:9021",
        ],
    )
    def test_normalize_address_refuses_an_invalid_address(self, address: str) -> None:
        with pytest.raises(ValueError, match="expected an address"):
            normalize_address(address)


class TestDelivery:
    def test_messages_arrive_in_order_with_their_groups(self) -> None:
        async def test() -> None:
            async with hosts(1, 2, 3) as (one, two, three):
                for term in range(1, 21):
                    one.transport.send(term % 3, term, heartbeat(1, 2, term))
                    two.transport.send(2**63 - 1, 2**32 - 1, heartbeat(2, 3, term))
                await until(lambda: len(two.received) == len(three.received) == 20)
                assert two.received == [(term % 3, heartbeat(1, 2, term)) for term in range(1, 21)]
                assert two.foundings == [(1, term) for term in range(1, 21)]
                assert three.received == [(2**63 - 1, heartbeat(2, 3, term)) for term in range(1, 21)]
                assert three.foundings == [(2, 2**32 - 1)] * 20
                assert one.received == []
                assert one.unreachable == []

        run(test())

    def test_a_snapshot_arrives_and_is_reported_once(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                large, empty = one.snap(2, 3 * 2**20, group=7), one.snap(2, 0, group=8)
                one.transport.send(7, 70, large)
                one.transport.send(8, 80, empty)
                await until(lambda: len(one.snapshots) == 2)
                assert two.received == [(7, large), (8, empty)]
                assert two.holds(large, group=7)
                assert two.holds(empty, group=8)
                assert two.foundings == [(1, 70), (1, 80)]
                assert one.snapshots == [(7, 2, True), (8, 2, True)]
                assert one.unreachable == []

        run(test())

    @pytest.mark.long
    def test_a_stalled_snapshot_transfer_does_not_delay_heartbeats(self) -> None:
        async def test() -> None:
            heard: list[Message] = []

            async def serve(wire: Wire, lane: Lane) -> None:
                if lane is Lane.SNAPSHOT:
                    await asyncio.sleep(20)  # never answers
                while (frame := await wire.frame_of(Kind.MESSAGES)) is not None:
                    heard.extend(decode_message(data) for _, _, data in decode_messages(frame[1]))

            one = Host(1)
            async with stand_in(serve) as address, running(one):
                one.meet(2, address)
                await until(lambda: one.connected(2))
                one.send(0, one.snap(2, 2**20))
                for term in range(1, 11):
                    one.send(0, heartbeat(1, 2, term))
                    await asyncio.sleep(0)
                await until(lambda: len(heard) == 10)
                assert one.snapshots == []
                await until(lambda: one.snapshots == [(0, 2, False)])  # no answer in time

        run(test())

    @pytest.mark.parametrize(
        ("answer", "data", "ok"),
        [
            pytest.param(Kind.TAKEN, b"", True, id="taken"),
            pytest.param(Kind.NOT_TAKEN, b"", False, id="not taken"),
            pytest.param(Kind.TAKEN, b"\x01", False, id="nonsense"),
            pytest.param(Kind.REFUSED, b"\x00\x0blater", False, id="refused"),
        ],
    )
    def test_sent_snapshot_is_reported_successful_only_after_a_valid_acknowledgement(
        self, answer: Kind, data: bytes, ok: bool
    ) -> None:
        async def test() -> None:
            async def serve(wire: Wire, lane: Lane) -> None:
                if lane is Lane.SNAPSHOT:
                    await wire.frame_of(Kind.OFFER)
                    wire.send(answer, data)
                await wire.frame_of(Kind.HELLO)  # which never comes

            one = Host(1)
            async with stand_in(serve) as address, running(one):
                one.meet(2, address)
                one.send(0, one.snap(2))
                await until(lambda: one.snapshots == [(0, 2, ok)])

        run(test())

    def test_a_snapshot_that_the_receiver_refuses_is_reported_as_failed(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                two.raises = StepError("no")
                one.send(0, one.snap(2))
                await until(lambda: one.snapshots == [(0, 2, False)])
                assert one.unreachable == [(0, 2)]

        run(test())


class TestLoss:
    @pytest.mark.slow
    def test_a_dead_peer_is_reported_unreachable_and_does_not_delay_other_peers(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.meet(3, NOBODY)
                snapshot = one.snap(3, group=4)
                for term in range(1, 201):
                    one.send(4, heartbeat(1, 3, term))
                    one.send(4, snapshot)
                    one.send(4, heartbeat(1, 2, term))
                    if term % 20 == 0:
                        await asyncio.sleep(0)
                await until(lambda: len(two.received) == 200)
                await until(lambda: len(one.snapshots) == 200)
                assert one.snapshots == [(4, 3, False)] * 200
                await until(lambda: one.transport.peers()[3].dropped == 200)
                assert set(one.unreachable) == {(4, 3)}
                assert "cannot connect" in one.problem(3)

        run(test())

    def test_send_reports_losses_only_on_the_next_event_loop_iteration(self) -> None:
        async def test() -> None:
            one = Host(1)
            async with running(one):
                one.send(0, heartbeat(1, 9))
                one.send(0, heartbeat(1, 9))
                one.send(0, one.snap(9))
                assert one.unreachable == []
                assert one.snapshots == []
                await asyncio.sleep(0)
                assert one.unreachable == [(0, 9)], "losses of one turn make one report"
                assert one.snapshots == [(0, 9, False)]

        run(test())

    @pytest.mark.slow
    @pytest.mark.parametrize(("size", "fits"), [pytest.param(10, 50, id="count"), pytest.param(60_000, 17, id="bytes")])
    def test_peer_that_reads_nothing_has_a_bounded_send_queue_and_does_not_block_other_peers(
        self, size: int, fits: int
    ) -> None:
        async def test() -> None:
            async def serve(_wire: Wire, _lane: Lane) -> None:
                await asyncio.sleep(20)  # reads nothing

            limits = replace(QUICK, ping_seconds=60, write_seconds=60)  # The connection stays, however slow we are.
            async with hosts(1, 2, limits=limits) as (one, two), stand_in(serve, node=3) as address:
                one.meet(3, address)
                await until(lambda: one.connected(3))
                for _ in range(200):  # until the system's own buffers are full
                    one.send(0, append(1, 3, 60_000))
                    await asyncio.sleep(0)
                for _ in range(200):
                    one.send(1, append(1, 3, size))  # Group 0 has overflowed, so it can add nothing.
                    one.send(0, append(1, 2, 10))
                    await asyncio.sleep(0)
                await until(lambda: len(two.received) == 200)
                status = one.transport.peers()[3]
                assert status.connected
                assert status.queued_bytes <= QUICK.queued_bytes
                assert fits - 1 <= status.queued_messages <= 50
                assert status.dropped > 0

        run(test())

    @pytest.mark.slow
    def test_peer_that_reads_nothing_loses_its_connection_and_its_queue(self, caplog) -> None:
        async def test() -> None:
            async def serve(_wire: Wire, _lane: Lane) -> None:
                await asyncio.sleep(20)  # reads nothing

            def is_given_up() -> bool:
                one.send(0, append(1, 3, 60_000))
                return "has read nothing" in caplog.text

            # Only the stall may end the connection, not a missing ping.
            limits = replace(QUICK, ping_seconds=60)
            async with hosts(1, limits=limits) as (one,), stand_in(serve, node=3) as address:
                one.meet(3, address)
                await until(is_given_up)
                await until(lambda: one.transport.peers()[3].queued_messages == 0)
                assert (0, 3) in one.unreachable

        run(test())

    def test_snapshots_over_the_queue_limit_are_reported_as_failed(self) -> None:
        async def test() -> None:
            async def serve(_wire: Wire, _lane: Lane) -> None:
                await asyncio.sleep(20)

            one = Host(1, Limits(queued_snapshots=2, snapshot_grace_seconds=1))
            async with stand_in(serve) as address:
                async with running(one):
                    one.meet(2, address)
                    one.send(0, one.snap(2))
                    await until(lambda: one.transport.peers()[2].queued_snapshots == 0)
                    for group in range(1, 5):
                        one.send(group, one.snap(2, group=group))
                    await asyncio.sleep(0)
                    assert one.snapshots == [(3, 2, False), (4, 2, False)]
                assert sorted(one.snapshots) == [(group, 2, False) for group in range(5)]

        run(test())

    @pytest.mark.parametrize("message", [append(1, 2, 70_000), Message(MessageType.MsgApp, to=2, from_=1, index=-1)])
    def test_an_oversized_or_unencodable_message_is_dropped_and_reported(self, message: Message) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.send(0, message)
                one.send(0, heartbeat(1, 2))
                await until(lambda: two.received == [(0, heartbeat(1, 2))])
                assert one.unreachable == [(0, 2)]
                assert one.transport.peers()[2].dropped == 1

        run(test())

    @pytest.mark.slow
    def test_a_snapshot_over_the_size_limit_is_reported_as_failed(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.send(0, one.snap(2, QUICK.snapshot_bytes + 1))
                await until(lambda: one.snapshots == [(0, 2, False)])
                assert two.received == []

        run(test())


def test_delayed_messages_are_sent_with_the_next_message_or_when_the_delay_ends() -> None:
    async def scenario() -> None:
        async with hosts(1, 2) as (one, two):
            for number in range(3):
                one.transport.send(number, 0, heartbeat(1, 2), delay=60.0)
            await asyncio.sleep(0.01)
            assert one.transport.peers()[2].queued_messages == 3
            one.send(3, heartbeat(1, 2))
            await until(lambda: len(two.received) == 4)
            assert [group for group, _ in two.received] == [0, 1, 2, 3]
            one.transport.send(4, 0, heartbeat(1, 2), delay=0.001)
            await until(lambda: len(two.received) == 5)

    run(scenario())
