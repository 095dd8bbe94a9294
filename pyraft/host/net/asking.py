"""ask_for_snapshot: fetches a group's snapshot from another node, when this node has lost its state."""

from __future__ import annotations

import asyncio

from pyraft.host.net.collaborators import Collaborators
from pyraft.host.net.frames import CONTROL_BYTES, Lane, decode_group_refusal, decode_refusal
from pyraft.host.net.handshake import FAILURES
from pyraft.host.net.incoming import read_offer
from pyraft.host.net.nodes import RefusedByPeerError
from pyraft.host.net.snapshot_frames import Ask, decode_not_taken, decode_offer, encode_ask
from pyraft.net.framing import FrameError, Kind, encode_frame
from pyraft.net.problems import describe
from pyraft.net.refusal import PeerRefusedError, Refusal
from raftpb import DecodeError, Snapshot, decode_message


class NoSnapshotError(Exception):
    """A node did not send the snapshot that it was asked for."""


class NodeRemovedError(NoSnapshotError):
    """The peer refused this node, because this node was removed from all of the peer's groups."""


async def ask_for_snapshot(shared: Collaborators, peer: int, ask: Ask) -> Snapshot:
    """Download a snapshot from node `peer` and return it, one at a time per peer. Raises NoSnapshotError."""
    asks = shared.transfers.asks[peer]
    try:
        async with asyncio.timeout(shared.limits.handshake_seconds):
            await asks.acquire()
    except TimeoutError:
        raise NoSnapshotError(
            "that node is busy sending the state of another group, and is asked again later"
        ) from None
    try:
        return await _ask(shared, peer, ask)
    finally:
        asks.release()


async def _ask(shared: Collaborators, peer: int, ask: Ask) -> Snapshot:
    node = shared.nodes.get(peer)
    if node is None or not node.address:
        raise NoSnapshotError("no address is known")
    try:
        connection, _ = await shared.dialer.dial(node.address, peer, Lane.SNAPSHOT)
    except FAILURES as error:
        is_removed = isinstance(error, RefusedByPeerError) and error.code is Refusal.REMOVED
        raise (NodeRemovedError if is_removed else NoSnapshotError)(describe(error)) from None
    connection.allow(CONTROL_BYTES)
    try:
        connection.write(encode_ask(ask))
        # the peer may first have to write the snapshot's files
        kind, body = await shared.transfers.read(connection, shared.limits.snapshot_bytes)
        if kind == Kind.NOT_TAKEN:
            raise NoSnapshotError(decode_not_taken(body))
        if kind == Kind.GROUP_REFUSED:
            raise NoSnapshotError(decode_group_refusal(body)[2])
        if kind == Kind.REFUSED:
            raise PeerRefusedError(*decode_refusal(body))
        if kind != Kind.OFFER:
            raise FrameError(f"expected the offer of a snapshot, got a frame of kind {kind}")
        offer = decode_offer(body)
        manifest = read_offer(offer, decode_message(offer.message), shared.limits)
        if offer.group != ask.group or manifest.metadata.index < ask.index:
            raise FrameError(f"expected a snapshot at {ask.index} or later, got one at {manifest.metadata.index}")
        snapshot = await shared.transfers.receive(connection, peer, ask.group, manifest, lambda: None)
    except BaseException as error:
        connection.end(ConnectionResetError("done"))
        if isinstance(error, (*FAILURES, DecodeError)):
            raise NoSnapshotError(describe(error)) from None
        raise
    connection.finish(encode_frame(Kind.TAKEN))
    return snapshot
