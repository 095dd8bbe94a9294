"""What a `Transport` makes of the frames that a peer sends after the handshake."""

import pytest
from scripted_peer import ME, greet, heartbeat, running, virtual

from pyraft.net.framing import Kind
from raftpb import Message, MessageType, Snapshot, SnapshotMetadata, decode_message, encode_message

SPARE_BYTES = 256 * 1024
SNAPSHOT, DATA = b"\x4a", b"\x0a"
"""The protobuf tags of `Message.snapshot` and `Snapshot.data`."""
HEAD = b"\x08\x07\x10\x07\x18\x02"
"""The fields of a MsgSnap from node 2 that come before its snapshot."""


def encoded_in(size):
    overhead = len(encode_message(heartbeat(ME, 2, context=bytes(size)))) - size
    return encode_message(heartbeat(ME, 2, context=bytes(size - overhead)))


async def say_in_pieces(peer, pieces):
    for piece in pieces[:-1]:
        await peer.say(Kind.PIECE, piece)
    await peer.say(Kind.ARRIVED, pieces[-1])


@pytest.mark.parametrize("excess", [0, 1])
@pytest.mark.parametrize("in_pieces", [False, True])
@virtual
async def test_messages_up_to_the_size_limit_arrive_and_one_byte_more_ends_the_connection(caplog, in_pieces, excess):
    async with running(message_bytes=300_000, snapshot_bytes=1000) as (node, _):
        peer = await greet()
        data = encoded_in(excess + (1000 + SPARE_BYTES if in_pieces else 300_000))
        for _ in range(2):
            await (say_in_pieces(peer, [data[:100], data[100:]]) if in_pieces else peer.say(Kind.MESSAGES, data))
        assert node.received == ([] if excess else [decode_message(data)] * 2)
        assert peer.is_dropped == ("disconnected node 2" in caplog.text) == bool(excess)


@pytest.mark.parametrize("type", [MessageType.MsgProp, MessageType.MsgReadIndex, MessageType.MsgTransferLeader])
@virtual
async def test_peer_may_forward_the_request_of_another_node_but_not_its_vote(type):
    async with running() as (node, _):
        peer = await greet(2)
        await peer.say(Kind.MESSAGES, encode_message(request := Message(type, ME, 3)))
        await peer.say(Kind.MESSAGES, encode_message(Message(MessageType.MsgVoteResp, ME, 3, 1)))
        assert (node.received, peer.is_dropped) == ([request], True)


@pytest.mark.parametrize(
    "pieces",
    [
        pytest.param([HEAD, SNAPSHOT + b"\x06" + DATA + b"\x04data"], id="cut before the snapshot"),
        pytest.param([HEAD + SNAPSHOT + b"\x06", DATA + b"\x04data"], id="cut before its data"),
        pytest.param([HEAD + SNAPSHOT + b"\x06" + DATA + b"\x04da", b"ta"], id="cut within its data"),
        pytest.param(
            [encode_message(Message(MessageType.MsgSnap, ME, 2, snapshot=Snapshot(b"", SnapshotMetadata(index=5))))],
            id="no data",
        ),
        pytest.param([encode_message(heartbeat(ME, 2, context=DATA + b"\x04data"))], id="context that looks like data"),
        pytest.param(
            [HEAD + b"\x80\x01" + SNAPSHOT + SNAPSHOT + b"\x0a" + DATA + b"\x08somedata"],
            id="unknown field whose value looks like a tag",
        ),
    ],
)
@virtual
async def test_message_in_pieces_arrives_as_the_decoder_reads_the_whole(pieces):
    async with running() as (node, _):
        await say_in_pieces(await greet(), pieces)
        assert node.received == [decode_message(b"".join(pieces))]


@pytest.mark.parametrize("size", [b"\x04", b"\x80" * 9 + b"\x01"], ids=["4", "2**63"])
@virtual
async def test_snapshot_whose_data_is_longer_than_itself_is_logged_and_ends_the_connection(caplog, size):
    async with running() as (node, _):
        peer = await greet()
        await peer.say(Kind.ARRIVED, HEAD + SNAPSHOT + b"\x05" + DATA + size + b"data")
        assert (node.received, peer.is_dropped) == ([], True)
        assert "disconnected node 2" in caplog.text
