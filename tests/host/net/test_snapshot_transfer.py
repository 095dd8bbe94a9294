"""Snapshot transfer between nodes: resuming, checksums, limits, timeouts, and refusals."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from transport_hosts import (
    QUICK,
    Host,
    Wire,
    alone,
    content,
    frame_of,
    heartbeat,
    hosts,
    intruder,
    offer_of,
    run,
    running,
    stand_in,
    until,
)
from virtual_time import run as run_virtually

from pyraft.disk.files import PLENTY
from pyraft.host.net.frames import Lane
from pyraft.host.net.incoming import Offered
from pyraft.host.net.rate import Rate
from pyraft.host.net.snapshot_frames import (
    PIECE_BYTES,
    Ask,
    decode_not_taken,
    decode_offer,
    decode_piece,
    decode_want,
    encode_arrived,
    encode_ask,
    encode_offer,
    encode_piece,
    encode_want,
)
from pyraft.host.snapshots.manifest import BLOCK_BYTES, Manifest
from pyraft.host.snapshots.store import SnapshotStore
from pyraft.net.framing import Kind, encode_frame
from pyraft.net.limits import Limits
from raftpb import Snapshot, StepError, encode_message

SIZE = 5 * BLOCK_BYTES + 1000


def pieces(number: int, data: bytes) -> list[bytes]:
    """A block of a snapshot, in frames."""
    return [encode_piece(number, at, data[at : at + PIECE_BYTES]) for at in range(0, len(data), PIECE_BYTES)]


def state_block(number: int, size: int = SIZE) -> bytes:
    return content(size)[number * BLOCK_BYTES : (number + 1) * BLOCK_BYTES]


async def receive(wire: Wire, blocks: int) -> list[int]:
    """Take blocks as a node does that dies after some; return what it was sent."""
    taken = []
    for _ in range(blocks):
        size = 0
        while size < BLOCK_BYTES:
            frame = await wire.frame_of(Kind.PIECE)
            assert frame is not None
            number, _, data = decode_piece(frame[1])
            size += len(data)
        taken.append(number)
        wire.write(encode_arrived(number))
    return taken


@pytest.mark.slow
def test_an_interrupted_transfer_resumes_with_only_the_missing_blocks() -> None:
    async def test() -> None:
        async with hosts(1, 2) as (one, two):
            async with intruder(two, Lane.SNAPSHOT, node=3) as wire:
                wire.write(encode_offer(offer_of(3, 2, SIZE)))
                frame = await wire.frame_of(Kind.WANT)
                assert frame is not None
                assert decode_want(frame[1], 6) == [range(6)]
                for number in (0, 1, 4):
                    for piece in pieces(number, state_block(number)):
                        wire.write(piece)
                    assert await wire.frame_of(Kind.ARRIVED) is not None
                wire.write(pieces(2, state_block(2))[0])  # half a block is none
            snapshot = one.snap(2, SIZE)  # of another sender, and yet the same
            one.send(0, snapshot)
            await until(lambda: one.snapshots == [(0, 2, True)])
            assert two.holds(snapshot)
            assert one.transport._metrics.snapshot_sent_bytes == SIZE - 3 * BLOCK_BYTES
            assert two.transport._metrics.snapshot_resumed_bytes == 3 * BLOCK_BYTES

    run(test())


@pytest.mark.slow
def test_the_sender_sends_at_most_four_unacknowledged_blocks() -> None:
    async def test() -> None:
        sent: list[list[int]] = []

        async def serve(wire: Wire, lane: Lane) -> None:
            if lane is Lane.SNAPSHOT:
                assert await wire.frame_of(Kind.OFFER) is not None
                wire.write(encode_want(range(20)))
                sent.append(await receive(wire, 3))
                await asyncio.sleep(0.2)  # and takes no more
                return
            await wire.frame_of(Kind.HELLO)  # which never comes

        one = Host(1)
        async with stand_in(serve) as address, running(one):
            one.meet(2, address)
            one.send(0, one.snap(2, 20 * BLOCK_BYTES))
            await until(lambda: one.snapshots == [(0, 2, False)])
            assert sent == [[0, 1, 2]]
            assert one.transport._metrics.snapshot_sent_bytes <= (3 + 4) * BLOCK_BYTES

    run(test())


@asynccontextmanager
async def wire_that_changes(target: str, at: int) -> AsyncIterator[str]:
    """A way to `target` that flips a bit of byte `at` of all that passes, once."""
    count = 0

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, flips: bool) -> None:
        nonlocal count
        while data := bytearray(await reader.read(65536)):
            if flips and count <= at < count + len(data):
                data[at - count] ^= 4
            count += len(data) if flips else 0
            writer.write(data)
            await writer.drain()
        writer.close()

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        host, _, port = target.rpartition(":")
        there = await asyncio.open_connection(host, int(port))
        await asyncio.gather(pump(reader, there[1], True), pump(there[0], writer, False), return_exceptions=True)

    server = await asyncio.start_server(carry, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()


@pytest.mark.slow
def test_a_bit_flipped_in_transit_fails_the_transfer_and_the_retry_resumes_it() -> None:
    async def test() -> None:
        one, two = Host(1), Host(2)
        async with running(one, two), wire_that_changes(two.address, 3 * BLOCK_BYTES) as address:
            two.nodes.advertise(address)
            one.meet(2, address)
            snapshot = one.snap(2, SIZE)
            one.send(0, snapshot)
            await until(lambda: one.snapshots == [(0, 2, False)])
            one.send(0, snapshot)
            await until(lambda: one.snapshots == [(0, 2, False), (0, 2, True)])
            assert two.holds(snapshot)
            assert two.transport._metrics.snapshot_resumed_bytes >= 2 * BLOCK_BYTES

    run(test())


def test_a_damaged_snapshot_is_not_sent() -> None:
    async def test() -> None:
        async with hosts(1, 2) as (one, two):
            snapshot = one.snap(2, SIZE)
            name = next(name for name in one.store._files.names("0"))
            one.store._files.write(f"0/{name}/machine/state", 2 * BLOCK_BYTES + 5, b"?")
            one.send(0, snapshot)
            await until(lambda: one.snapshots == [(0, 2, False)])
            assert one.damaged == [0]
            assert two.received == []

    run(test())


OFFER = offer_of(2, 1, SIZE)
SMALL = offer_of(2, 1)


def named(name: str) -> bytes:
    """A manifest whose files would lie elsewhere."""
    return OFFER.manifest.replace(b"machine/state", name.encode())


@pytest.mark.long
@pytest.mark.parametrize(
    "sent",
    [
        pytest.param([encode_frame(Kind.OFFER)], id="an empty offer"),
        pytest.param([frame_of(heartbeat(2, 1))], id="a message"),
        pytest.param([encode_offer(OFFER._replace(message=encode_message(heartbeat(2, 1))))], id="no snapshot"),
        pytest.param([encode_offer(OFFER._replace(manifest=SMALL.manifest))], id="another's manifest"),
        pytest.param([encode_offer(OFFER._replace(manifest=b"{}"))], id="no manifest"),
        pytest.param([encode_offer(OFFER._replace(manifest=named("../../state")))], id="a file elsewhere"),
        pytest.param([encode_offer(OFFER._replace(manifest=named("machine/../x")))], id="a file above"),
        pytest.param([encode_offer(offer_of(2, 1, QUICK.snapshot_bytes + 1))], id="too large"),
        pytest.param([encode_offer(OFFER), encode_frame(Kind.PIECE)], id="an empty piece"),
        pytest.param([encode_offer(OFFER), encode_piece(6, 0, b"x")], id="no such block"),
        pytest.param([encode_offer(OFFER), encode_piece(0, 1, b"x")], id="a piece that does not begin a block"),
        pytest.param([encode_offer(OFFER), *pieces(0, state_block(1))], id="another block's contents"),
        pytest.param([encode_offer(OFFER), pieces(0, state_block(0))[0], pieces(1, state_block(1))[1]], id="a gap"),
    ],
)
def test_an_invalid_offer_or_piece_is_refused_and_a_later_transfer_succeeds(sent: list[bytes]) -> None:
    async def test() -> None:
        async with hosts(1, 2) as (one, two):
            async with intruder(one, Lane.SNAPSHOT) as wire:
                for frame in sent:
                    wire.write(frame)
                answer = await wire.frame_of(Kind.NOT_TAKEN)
                assert answer is not None
                assert "expected" in decode_not_taken(answer[1])
            assert one.refused(2) == 1
            assert one.received == []
            snapshot = two.snap(1, SIZE)
            two.send(0, snapshot)
            await until(lambda: two.snapshots == [(0, 1, True)])
            assert one.holds(snapshot)

    run(test())


@pytest.mark.slow
def test_a_transfer_stops_early_when_the_receiver_no_longer_wants_the_snapshot() -> None:
    async def test() -> None:
        async with hosts(1, 2) as (one, two):
            two.transport._transfers.rate_in = Rate(8 * BLOCK_BYTES)
            one.send(0, one.snap(2, 4 * SIZE))
            await until(lambda: len(two.offered) > 2)
            two.unwanted = StepError("there is a new leader")
            await until(lambda: one.snapshots == [(0, 2, False)])
            assert two.received == []
            assert one.transport._metrics.snapshot_sent_bytes < 3 * SIZE

    run(test())


@pytest.mark.slow
def test_a_newer_snapshot_replaces_an_incoming_transfer() -> None:
    async def test() -> None:
        async with hosts(1, 2) as (one, two), intruder(two, Lane.SNAPSHOT, node=3) as wire:
            wire.write(encode_offer(offer_of(3, 2, SIZE)))
            assert await wire.frame_of(Kind.WANT) is not None
            snapshot = one.snap(2, SIZE, index=6)
            one.send(0, snapshot)
            assert await wire.ended()
            await until(lambda: one.snapshots == [(0, 2, True)])
            assert two.received == [(0, snapshot)]

    run(test())


@pytest.mark.slow
def test_a_second_offer_of_a_snapshot_waits_while_the_first_is_being_finalized() -> None:
    """A node has received a whole snapshot and is moving its files to their final directory. Meanwhile another peer
    starts to send the same snapshot, which would write into those files. The second transfer must wait until the move
    ends, and then succeed without sending any data.
    """

    async def test() -> None:
        async with hosts(1, 2) as (one, two):
            store = two.transport._transfers.store
            finish, is_finishing, go_on = store.complete, threading.Event(), threading.Event()

            def complete(group: int, directory: str, manifest: Manifest) -> Snapshot:
                is_finishing.set()
                assert go_on.wait(10)
                return finish(group, directory, manifest)

            store.complete = complete  # type: ignore[method-assign]
            snapshot = one.snap(2, SIZE)
            one.send(0, snapshot)
            await until(is_finishing.is_set)
            async with intruder(two, Lane.SNAPSHOT, node=3) as wire:
                wire.write(encode_offer(offer_of(3, 2, SIZE)))
                await until(lambda: one.snapshots == [(0, 2, False)])  # its connection has ended
                assert store._busy.total() == 1
                go_on.set()
                assert await wire.frame_of(Kind.WANT) == (Kind.WANT, b"")
                assert await wire.frame_of(Kind.TAKEN) is not None
            assert two.holds(snapshot)

    run(test())


def test_a_snapshot_that_would_use_up_the_reserved_free_disk_space_is_refused() -> None:
    async def test() -> None:
        one, two = Host(1), Host(2)
        two.transport._transfers.store = SnapshotStore(free_bytes=PLENTY - SIZE)
        async with running(one, two):
            one.meet(2, two.address)
            one.send(0, one.snap(2, SIZE + 1))
            await until(lambda: one.snapshots == [(0, 2, False)])
            one.send(0, one.snap(2, SIZE))
            await until(lambda: one.snapshots == [(0, 2, False), (0, 2, True)])

    run(test())


def test_snapshots_wait_at_the_outgoing_limit_and_are_refused_at_the_incoming_limit() -> None:
    async def test() -> None:
        async with hosts(1, 2, limits=replace(QUICK, incoming_snapshots=1, outgoing_snapshots=1)) as (one, two):
            async with intruder(one, Lane.SNAPSHOT, node=3) as wire:
                two.send(0, two.snap(1))
                await until(lambda: two.snapshots == [(0, 1, False)])
                wire.write(encode_offer(offer_of(3, 1, 0)))
                assert await wire.frame_of(Kind.TAKEN) == (Kind.TAKEN, b"")
            async with two.transport._transfers.slots:  # as a transfer to another peer does
                two.send(1, two.snap(1, group=1))
                await asyncio.sleep(0.1)
                assert len(two.snapshots) == 1
            await until(lambda: len(two.snapshots) == 2)
            assert two.snapshots[1] == (1, 1, True)

    run(test())


BRIEF = replace(QUICK, ping_seconds=0.1, snapshot_grace_seconds=0.1, least_snapshot_bytes_per_second=64 * 2**20)


async def ping(wire: Wire) -> None:
    """Give signs of life, and do nothing else, until the other side hangs up."""
    while not wire.writer.is_closing():
        wire.write(encode_frame(Kind.PING))
        await asyncio.sleep(0.02)


@pytest.mark.long
@pytest.mark.parametrize("pings", [False, True], ids=["silent", "pings for ever"])
@pytest.mark.parametrize("taken", [None, 1, 6], ids=["at once", "after a block", "after the last block"])
def test_a_transfer_to_a_stalled_receiver_fails_even_if_the_receiver_pings(taken: int | None, pings: bool) -> None:
    """A node sends only a limited number of snapshots at once. A transfer whose receiver makes no progress must
    therefore fail, or it would hold up the snapshots for other peers.
    """

    async def test() -> None:
        async def serve(wire: Wire, lane: Lane) -> None:
            if lane is Lane.SNAPSHOT:
                await wire.frame_of(Kind.OFFER)
                if taken is not None:
                    wire.write(encode_want(range(6)))
                    await receive(wire, taken)
                if pings:
                    await ping(wire)
            while await wire.frame():
                pass

        one = Host(1, BRIEF)
        async with stand_in(serve) as address, running(one):
            one.meet(2, address)
            one.send(0, one.snap(2, 6 * BLOCK_BYTES))
            await until(lambda: one.snapshots == [(0, 2, False)])

    run(test())


@pytest.mark.slow
@pytest.mark.parametrize("sent", [b"", pieces(0, state_block(0))[0]], ids=["nothing", "half a block"])
def test_a_transfer_from_a_stalled_sender_is_aborted_even_if_the_sender_pings(sent: bytes) -> None:
    async def test() -> None:
        async with alone(BRIEF) as one, intruder(one, Lane.SNAPSHOT) as wire:
            wire.write(encode_offer(offer_of(2, 1, SIZE)) + sent)
            pinging = asyncio.create_task(ping(wire))
            assert await wire.frame_of(Kind.NOT_TAKEN) is not None
            pinging.cancel()

    run(test())


def test_node_asked_for_a_snapshot_sends_its_manifest_and_then_the_requested_block() -> None:
    async def test() -> None:
        async with alone() as one, intruder(one, Lane.SNAPSHOT) as wire:
            wire.write(encode_ask(Ask(7, 70, 12)))
            frame = await wire.frame_of(Kind.OFFER)
            assert frame is not None
            offer = decode_offer(frame[1])
            manifest = Manifest.decode(offer.manifest)
            assert (offer.group, manifest.metadata.index, one.asked) == (7, 12, [Ask(7, 70, 12)])
            wire.write(encode_want([1]))
            assert await receive(wire, 1) == [1]

    run(test())


@pytest.mark.long
def test_snapshot_fetches_and_a_send_to_the_same_peer_all_complete_concurrently() -> None:
    """A node is sending a snapshot of one Raft group to a peer. Meanwhile it fetches snapshots of seven other groups
    from that peer, as it would after losing their state. All eight transfers must succeed.
    """

    async def test() -> None:
        async with hosts(1, 2, limits=replace(QUICK, handshake_seconds=10.0)) as (one, two):
            one.transport._transfers.rate_in = Rate(8 * BLOCK_BYTES)
            two.send(0, two.snap(1, SIZE))
            await until(lambda: len(one.offered) > 1)
            asks = [Ask(group, 0, 5) for group in range(1, 8)]
            found = await asyncio.gather(*(two.transport.fetch_snapshot(1, ask) for ask in asks))
            assert [snapshot.metadata.index for snapshot in found] == [5] * 7
            await until(lambda: len(two.snapshots) > 0)
            assert two.snapshots == [(0, 1, True)]

    run(test())


def test_a_snapshot_offer_may_take_longer_than_the_handshake_timeout() -> None:
    """A snapshot transfer begins with an offer that lists the snapshot's files, and can be large. If the handshake
    timeout applied to that offer, a transfer over a slow link would never begin.
    """

    async def test() -> None:
        async with alone() as one, intruder(one, Lane.SNAPSHOT) as wire:
            one.transport._incoming._limits = replace(QUICK, handshake_seconds=0.01)
            offer = encode_offer(offer_of(2, 1, SIZE))
            wire.write(offer[:100])
            await asyncio.sleep(0.1)
            wire.write(offer[100:])
            assert await wire.frame_of(Kind.WANT, Kind.NOT_TAKEN) == (Kind.WANT, encode_want(range(6))[9:])

    run(test())


@pytest.mark.slow
def test_fetch_snapshot_keeps_waiting_while_the_peer_prepares_the_snapshot() -> None:
    """A node asks a peer for a snapshot, and the peer needs longer than the transfer timeout to write one. If the node
    gave up and asked again, that snapshot would be outdated by then, and the peer would start over each time. The node
    must ask only once, and wait until the snapshot arrives.
    """

    async def test() -> None:
        async with hosts(1, 2, limits=replace(BRIEF, snapshot_bytes=2**40)) as (one, two):
            answer = one.transport._incoming._receiver.asked
            assert answer is not None

            async def answer_late(sender: int, ask: Ask) -> Offered:
                await asyncio.sleep(4 * BRIEF.block_seconds(0))
                return await answer(sender, ask)

            one.transport._incoming._receiver = one.transport._incoming._receiver._replace(asked=answer_late)
            snapshot = await two.transport.fetch_snapshot(1, Ask(7, 0, 5))
            assert snapshot.metadata.index == 5
            assert len(one.asked) == 1

    run(test())


@pytest.mark.parametrize(("limit", "expected"), [(10 * 2**20, 10.0), (2**20, 1.0), (0, None)])
def test_the_rate_limiter_holds_its_rate_despite_delays_between_pieces(limit: int, expected: float | None) -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        rate = Rate(limit)
        begin = loop.time()

        async def take(count: int) -> None:
            for _ in range(count):
                await rate.take(PIECE_BYTES)
                await asyncio.sleep(0.005)  # other work

        await asyncio.gather(take(200), take(200))
        seconds = loop.time() - begin
        if expected is None:
            assert seconds < 1.1
        else:
            assert 100 / seconds == pytest.approx(expected, rel=0.02)

    run_virtually(scenario())


def test_a_snapshot_rate_limit_that_is_too_low_raises_value_error() -> None:
    with pytest.raises(ValueError, match="snapshot_bytes_per_second_out"):
        Limits(snapshot_bytes_per_second_out=1000)
