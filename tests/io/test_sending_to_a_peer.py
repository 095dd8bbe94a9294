"""What a Transport puts on the wire and reports to its node, when it dials, and what it drops, in virtual time.

Node 1 is a Transport. Node 2 is a socket that speaks the protocol, and can stall, hang up or dial.
"""

import asyncio
import functools
import logging
from itertools import pairwise

import pytest
import test_links
from test_links import address, answer, append
from test_own_transport import Spy, beat, snap

from pyraft import SnapshotStatus
from pyraft.io import Limits, Transport
from pyraft.io.hello import Hello
from pyraft.net.framing import Kind, encode_frame, split_frame
from raftpb import Entry, Message, MessageType, decode_message, encode_message
from rafttest.virtual.machine import VirtualMachine

KIB, MIB = 2**10, 2**20
FINISH, FAILURE = SnapshotStatus.SnapshotFinish, SnapshotStatus.SnapshotFailure


class Wire(asyncio.Protocol):
    """Node 2's end of one connection."""

    def __init__(self, scene):
        self.scene, self.opened = scene, scene.network.loop.now
        self.kinds, self.got, self.buffer, self.pieces = [], [], bytearray(), bytearray()
        self.is_open = self.answers_pings = True

    def connection_made(self, transport):
        self.end = transport
        self.scene.wires.append(self)
        self.scene.on_connection(self)

    def connection_lost(self, error):
        self.is_open = False

    def data_received(self, data):
        self.buffer += data
        while frame := split_frame(self.buffer, 2**30):
            kind, body, end = frame
            del self.buffer[:end]
            self.kinds.append(kind)
            if kind == Kind.HELLO:
                self.end.write(self.scene.hello.frame(Kind.WELCOME, 1))
            elif kind == Kind.PING and self.answers_pings:
                self.end.write(encode_frame(Kind.PONG))
            elif kind == Kind.MESSAGES:
                self.got.append(decode_message(body))
            elif kind in (Kind.PIECE, Kind.ARRIVED):
                self.pieces += body
                if kind == Kind.ARRIVED:
                    self.got.append(decode_message(bytes(self.pieces)))
                    self.pieces.clear()


class Scene:
    def __init__(self, network):
        self.network, self.node, self.wires = network, Spy(1), []
        self.hello = Hello(2, "g", 8 * MIB, 8 * MIB)
        self.on_connection = lambda wire: None
        self.machine = VirtualMachine(network, 2)
        self.machine.start()

    async def start(self, **limits):
        for port in (7102, 7103):
            await self.machine.run(self.network.loop.create_server(lambda: Wire(self), "127.0.0.1", port))
        self.net = Transport(self.node, group="g", peers={1: address(1), 2: address(2)}, limits=Limits(**limits))
        await self.net.start()

    @property
    def got(self):
        return [m for wire in self.wires for m in wire.got]

    async def send(self, *messages):
        self.net.send(messages)
        await asyncio.sleep(0.5)

    async def connect(self):
        """Make node 1 dial, and return the connection."""
        await self.send(beat())
        self.wires[-1].got.clear()
        return self.wires[-1]

    async def dial(self):
        """Make node 2 dial, and return the connection."""
        self.on_connection = lambda wire: None
        _, wire = await self.machine.run(self.network.loop.create_connection(lambda: Wire(self), "127.0.0.1", 7101))
        wire.end.write(self.hello.frame(Kind.HELLO, 1))
        await asyncio.sleep(0.01)
        return wire

    def turn_away(self):
        self.on_connection = lambda wire: wire.end.close()

    async def pauses_between_dials(self, seconds):
        """Send heartbeats for so long, and return the times between the dials, to a tenth of a second."""
        before = len(self.wires)
        for _ in range(round(seconds / 0.05)):
            self.net.send([beat()])
            await asyncio.sleep(0.05)
        return [round(later.opened - wire.opened, 1) for wire, later in pairwise(self.wires[before:])]


network = test_links.network


@pytest.fixture
def scene(network):
    return Scene(network)


def virtual(test):
    @functools.wraps(test)
    def run(scene, **given):
        scene.network.loop.run_until_complete(test(scene, **given))
        assert not scene.network.loop.find_failures()

    return run


def proposal(size, fill=b"p"):
    return Message(MessageType.MsgProp, 2, 1, entries=[Entry(data=fill * size)])


def size_of(m):
    return len(encode_message(m))


def logged(caplog, level):
    return [record.message for record in caplog.records if (record.name, record.levelno) == ("pyraft.io", level)]


# -- a full queue


@pytest.mark.parametrize(("spare_bytes", "fitting"), [(0, 2), (1, 3)])
@virtual
async def test_each_burst_is_queued_until_queued_bytes_is_reached_and_the_rest_is_reported(
    scene, caplog, spare_bytes, fitting
):
    burst = [proposal(100, fill) for fill in (b"a", b"b", b"c", b"d", b"e")]
    await scene.start(queued_bytes=2 * size_of(burst[0]) + spare_bytes)
    await scene.send(*burst)
    await scene.send(*burst)
    assert scene.got == 2 * burst[:fitting]
    assert scene.node.unreachable == 2 * [2] * (len(burst) - fitting)
    assert ["Limits.queued_" in text for text in logged(caplog, logging.WARNING)] == [True]


@virtual
async def test_overflow_is_reported_once_after_the_queued_appends_have_left_and_no_append_follows_the_gap(scene):
    appends = [append(2, index, 1, size=60_000) for index in range(9)]
    await scene.start(queued_messages=6)
    wire = await scene.connect()
    wire.end.pause_reading()
    await scene.send(*appends[:8])
    await scene.send(appends[8], proposal(1))  # The socket has taken some, so the queue has room for both.
    assert scene.node.unreachable == []
    wire.end.resume_reading()
    await scene.send()
    assert (wire.got, scene.node.unreachable) == ([*appends[:6], proposal(1)], [2])
    await scene.send(appends[6])
    assert (wire.got[-1], scene.node.unreachable) == (appends[6], [2])


@virtual
async def test_second_snapshot_fails_at_once_while_the_first_is_queued(scene):
    await scene.start()
    scene.net.send([snap(1), snap(2)])
    assert scene.node.outcomes == [FAILURE]
    await scene.send()
    assert (scene.got, scene.node.outcomes) == ([snap(1)], [FAILURE, FINISH])


@virtual
async def test_heartbeats_overtake_a_backlog_up_to_queued_messages_and_the_rest_is_reported(scene):
    beats = [beat(context=b"%d" % number) for number in range(5)]
    await scene.start(queued_messages=3)
    await scene.send(proposal(100_000), *beats)
    assert (scene.got, scene.node.unreachable) == ([*beats[:3], proposal(100_000)], [2, 2])


@virtual
async def test_each_message_of_a_congested_queue_is_reported_if_the_dial_fails(scene):
    await scene.start()
    scene.turn_away()
    await scene.send(proposal(100_000), beat(), beat())
    assert scene.node.unreachable == [2, 2, 2]


@pytest.mark.parametrize(
    ("m", "copies"),
    [(append(2, 5, 1, size=100_000), 1), (append(2, 5, 1), 2), (proposal(100_000), 2)],
    ids=["long append", "short append", "long proposal"],
)
@virtual
async def test_repeat_of_a_queued_message_is_left_out_only_for_a_long_append_and_is_no_loss(scene, m, copies):
    await scene.start()
    await scene.send(m, m)
    assert (scene.got, scene.node.unreachable) == ([m] * copies, [])


# -- the peer's limits


@virtual
async def test_short_snapshot_fails_without_being_sent_if_it_exceeds_the_peers_snapshot_bytes(scene):
    scene.hello = Hello(2, "g", MIB, 1000)
    await scene.start()
    await scene.send(snap(1001))
    await scene.send(snap(1000))
    assert (scene.got, scene.node.outcomes) == ([snap(1000)], [FAILURE, FINISH])


@pytest.mark.parametrize(("message_bytes", "snapshot_bytes"), [(300 * KIB, 1), (1, 44 * KIB)], ids=["frame", "pieces"])
@virtual
async def test_message_of_the_peers_largest_size_is_sent_and_a_longer_one_is_logged_with_that_size(
    scene, caplog, message_bytes, snapshot_bytes
):
    """A message in pieces may exceed `snapshot_bytes` by 256 KiB."""
    scene.hello, most = Hello(2, "g", message_bytes, snapshot_bytes), 300 * KIB
    room = most - (size_of(proposal(most)) - most)
    await scene.start()
    await scene.send(proposal(room + 1), proposal(room))
    assert ([size_of(m) for m in scene.got], scene.node.unreachable) == ([most], [2])
    assert [f"the {most} bytes" in text for text in logged(caplog, logging.ERROR)] == [True]


@virtual
async def test_append_with_an_entry_too_large_for_the_peer_is_sent_up_to_that_entry_and_reported(scene):
    scene.hello = Hello(2, "g", 1000, 1000)
    entries = [Entry(term=2, index=index, data=bytes(size)) for index, size in enumerate([1, 300_000, 1, 1], 1)]
    await scene.start()
    await scene.send(Message(MessageType.MsgApp, 2, 1, 2, entries=entries))
    assert ([entry.index for m in scene.got for entry in m.entries], scene.node.unreachable) == ([1], [2])


# -- merging


@pytest.mark.parametrize(("count", "size"), [(200, 1000), (3000, 20)])
@virtual
async def test_many_small_appends_are_merged_into_a_few_messages_that_need_no_pieces(scene, count, size):
    appends = [append(2, index, 1, size=size) for index in range(count)]
    await scene.start()
    await scene.send(*appends)
    assert [entry for m in scene.got for entry in m.entries] == [m.entries[0] for m in appends]
    assert len(scene.got) < 10
    assert Kind.PIECE not in scene.wires[0].kinds


@virtual
async def test_acknowledgement_replaces_an_equal_one_but_no_message_of_another_type(scene):
    other = Message(MessageType.MsgHeartbeatResp, 2, 1, 2)
    await scene.start()
    await scene.send(other, answer(4), answer(4))
    assert scene.got == [other, answer(4)]


# -- dialling


@virtual
async def test_pause_between_failed_dials_doubles_from_first_retry_seconds_to_last_retry_seconds(scene):
    await scene.start(first_retry_seconds=0.2, last_retry_seconds=1)
    scene.turn_away()
    assert await scene.pauses_between_dials(4) == [0.2, 0.4, 0.8, 1, 1]


@virtual
async def test_new_address_is_dialled_with_the_shortest_pauses_again(scene):
    await scene.start()
    scene.turn_away()
    await scene.pauses_between_dials(2)
    scene.net.add_peer(2, address(3))
    assert await scene.pauses_between_dials(1) == [0.1, 0.2, 0.4]


@virtual
async def test_short_connection_from_the_peer_does_not_end_the_current_pause_but_shortens_the_next(scene):
    await scene.start()
    scene.turn_away()
    assert await scene.pauses_between_dials(2) == [0.1, 0.2, 0.4, 0.8]
    failed = scene.wires[-1]
    wire = await scene.dial()
    wire.end.close()
    await asyncio.sleep(0.01)
    scene.turn_away()
    pauses = await scene.pauses_between_dials(2)
    assert round(scene.wires[scene.wires.index(wire) + 1].opened - failed.opened, 1) == 1.6
    assert pauses[0] <= 0.2


@pytest.mark.parametrize("event", ["the pause ends", "the peer dials"])
@virtual
async def test_message_queued_during_a_pause_is_sent_without_a_further_message(scene, event):
    await scene.start(first_retry_seconds=2)
    scene.turn_away()
    await scene.send(beat())
    scene.on_connection = lambda wire: None
    await scene.send(proposal(1))
    assert scene.got == []
    await (scene.dial() if event == "the peer dials" else asyncio.sleep(1.1))
    assert scene.got == [proposal(1)]


# -- open connections


@pytest.mark.parametrize("answers", [True, False])
@virtual
async def test_connection_stays_in_use_after_the_peer_has_opened_another_only_if_it_answers_a_ping(scene, answers):
    await scene.start()
    old = await scene.connect()
    old.answers_pings = answers
    new = await scene.dial()
    await asyncio.sleep(1.1)
    await scene.send(beat())
    assert (old.is_open, old.got, new.got) == ((True, [beat()], []) if answers else (False, [], [beat()]))


@pytest.mark.parametrize("turns", range(5))
@pytest.mark.parametrize("has_another", [False, True])
@virtual
async def test_snapshot_on_a_broken_connection_fails_and_only_later_messages_use_the_next(scene, has_another, turns):
    """The transport learns of the break over several turns of the event loop. A heartbeat is sent in one of them."""
    await scene.start()
    old = await scene.connect()
    if has_another:
        await scene.dial()
    old.end.pause_reading()
    await scene.send(snap(MIB))
    old.end.other.lose(ConnectionResetError())
    for _ in range(turns):
        await asyncio.sleep(0)
    await scene.send(beat())
    await scene.send(proposal(1))
    _, new = scene.wires
    assert (scene.node.outcomes, new.got[-1]) == ([FAILURE], proposal(1))
    assert Kind.PIECE not in new.kinds


@virtual
async def test_snapshot_to_a_socket_that_never_blocks_is_written_over_several_turns_of_the_event_loop(scene):
    await scene.start()
    wire = await scene.connect()
    wire.end.other.unsent = -100 * MIB  # room in the kernel's buffer
    scene.net.send([snap(3 * MIB)])
    written = [scene.network.carried]
    for _ in range(20):
        await asyncio.sleep(0)
        written.append(scene.network.carried)
    assert scene.node.outcomes == [FINISH]
    assert max(after - before for before, after in pairwise(written)) < 2 * MIB
