"""Handles the messages, notes and snapshots that arrive on connections opened by other nodes."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from pyraft.host.net.frames import (
    CONTROL_BYTES,
    MESSAGE_OVERHEAD,
    decode_messages,
    decode_nodes,
    decode_note,
    encode_group_refusal,
)
from pyraft.host.net.nodes import NodeTable
from pyraft.host.net.snapshot_frames import Ask, Offer, decode_ask, decode_offer, encode_not_taken
from pyraft.host.net.transfer import Transfers
from pyraft.host.snapshots.manifest import Manifest
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotReader
from pyraft.net.connection import Connection
from pyraft.net.framing import FrameError, Kind, encode_frame
from pyraft.net.limits import Limits
from pyraft.net.problems import GroupNotHereError, describe
from pyraft.net.quiet_log import QuietLog
from raftpb import DecodeError, Message, StepError, decode_message, encode_message
from raftpb.enums import MSG_PROP, MSG_READ_INDEX, MSG_SNAP, MSG_TRANSFER_LEADER

_KEEP_THEIR_SENDER: Final = (MSG_PROP, MSG_READ_INDEX, MSG_TRANSFER_LEADER)
"""Message types that can be forwarded, so their `from_` may differ from the sending node."""

_MAX_GROUP_REFUSALS: Final = 4096
"""Maximum number of group refusals remembered per connection. At the limit all are forgotten, and may be sent again."""


Offered = tuple[Message, SnapshotReader]
"""A MsgSnap, and the files that belong to it."""


class Receiver(NamedTuple):
    """The host's callbacks for incoming data. `Transport` documents each of them."""

    receive: Callable[[int, int, int, Message], None]
    note: Callable[[int, int, bytes], None]
    offered: Callable[[int, int, int, Message], None]
    asked: Callable[[int, Ask], Awaitable[Offered]] | None


class _Arrival(NamedTuple):
    """An incoming snapshot transfer. `ended` is set once the transfer no longer writes to its files."""

    connection: Connection
    ended: asyncio.Event


class Incoming:
    """Decodes incoming frames and passes their valid contents to the host."""

    def __init__(
        self, nodes: NodeTable, receiver: Receiver, limits: Limits, log: QuietLog, transfers: Transfers
    ) -> None:
        self.refused: Counter[int] = Counter()
        """Number of frames and messages that were invalid or that the host rejected, by sending node."""
        self.longest = max(CONTROL_BYTES, limits.message_bytes + MESSAGE_OVERHEAD)
        """Maximum `length` field of an accepted frame."""
        self._nodes = nodes
        self._receiver = receiver
        self._limits = limits
        self._log = log
        self._transfers = transfers
        self._arriving: dict[int, _Arrival] = {}
        """The latest accepted snapshot transfer that is still running, by group."""

    def refuse(self, sender: int, reason: str) -> None:
        """Count and log a rejected frame or message from `sender`."""
        self.refused[sender] += 1
        self._log.warn(sender, f"refused what node {sender} sent: {reason}")

    # -- messages

    async def take_messages(self, connection: Connection, sender: int) -> None:
        """Process the frames of a message connection until it ends."""
        lane = _MessageLane(connection, sender, self._nodes, self)
        connection.deliver(lane.take)
        connection.keep_alive(asks=False)
        reason = await connection.wait_ended()
        if isinstance(reason, FrameError):
            self.refuse(sender, str(reason))

    def take_note(self, sender: int, kind: int, data: bytes) -> None:
        """Pass a note (a host-to-host message outside Raft) to the host."""
        try:
            self._receiver.note(sender, kind, data)
        except Exception as error:
            _report_bug(error)

    def hand_in(self, sender: int, group: int, founding: int, message: Message) -> bool:
        """Pass a message to the host, and return whether the host accepted it. Raises GroupNotHereError."""
        try:
            self._receiver.receive(sender, group, founding, message)
        except GroupNotHereError:
            raise
        except StepError as error:
            self.refuse(sender, str(error))
            return False
        except Exception as error:
            _report_bug(error)
            return False
        return True

    def read_message(self, sender: int, data: bytes) -> Message:
        """Decode a message and check its `to` and `from_` fields. Raises DecodeError or FrameError."""
        message = decode_message(data)
        me = self._nodes.me.id
        if message.to != me:
            raise FrameError(f"expected a message for node {me}, got a {message.type} for {message.to}")
        if message.from_ != sender and message.type not in _KEEP_THEIR_SENDER:
            raise FrameError(f"expected a message of node {sender}, got a {message.type} of {message.from_}")
        return message

    # -- snapshots

    async def take_snapshot(self, connection: Connection, sender: int) -> None:
        """Serve a snapshot connection, on which the peer either offers or requests one snapshot. Raises OSError."""
        group = founding = 0
        try:
            async with asyncio.timeout(self._limits.block_seconds(CONTROL_BYTES)):  # a manifest may be this large
                kind, body = await connection.read()
            if kind == Kind.ASK:
                ask = decode_ask(body)
                group, founding = ask.group, ask.founding
                await self._send(connection, sender, ask)
                return
            if kind != Kind.OFFER:
                raise FrameError(f"expected the offer of a snapshot, got a frame of kind {kind}")
            offer = decode_offer(body)
            group, founding = offer.group, offer.founding
            taken = await self._receive(connection, sender, offer)
            answer = encode_frame(Kind.TAKEN) if taken else encode_not_taken("the group did not take it")
        except GroupNotHereError as absence:
            answer = encode_group_refusal(group, founding, absence.text)
        except (StepError, SnapshotDamagedError) as refusal:
            answer = encode_not_taken(str(refusal))
        except (FrameError, DecodeError) as nonsense:
            self.refuse(sender, str(nonsense))
            answer = encode_not_taken(str(nonsense))
        except OSError as error:
            if connection.has_ended:
                raise
            self._log.warn(sender, f"a snapshot of node {sender} was not taken: {describe(error)}")
            answer = encode_not_taken(f"it could not be written: {error.strerror or describe(error)}")
        connection.finish(answer)

    async def _receive(self, connection: Connection, sender: int, offer: Offer) -> bool:
        """Receive the files of a snapshot, pass its MsgSnap to the host, and return whether the host accepted it.

        Raises FrameError, DecodeError, OSError, and whatever the host's callbacks raise.
        """
        message = self.read_message(sender, offer.message)
        manifest = read_offer(offer, message, self._limits)

        def check_needed() -> None:
            self._receiver.offered(sender, offer.group, offer.founding, message)

        check_needed()
        older = self._arriving.get(offer.group)
        arrival = self._arriving[offer.group] = _Arrival(connection, asyncio.Event())
        try:
            if older is not None:
                older.connection.end(ConnectionResetError("a newer snapshot of the group has taken its place"))
                await older.ended.wait()  # the older transfer may be writing the same files
                check_needed()
            await self._transfers.receive(connection, sender, offer.group, manifest, check_needed)
            self._transfers.store.forget_not_taken(offer.group)
            return self.hand_in(sender, offer.group, offer.founding, message)
        except OSError as error:
            if not connection.has_ended:
                self._transfers.store.note_not_taken(offer.group, error.strerror or describe(error))
            raise
        finally:
            arrival.ended.set()
            if self._arriving.get(offer.group) is arrival:
                del self._arriving[offer.group]

    async def _send(self, connection: Connection, sender: int, ask: Ask) -> None:
        """Send a node the snapshot that it has asked for. Raises FrameError, OSError, SnapshotDamagedError,
        and whatever the host's callback raises.
        """
        if self._receiver.asked is None:
            raise StepError("nobody makes snapshots here")
        message, reader = await self._transfers.work(connection, self._receiver.asked(sender, ask))
        with reader:
            offer = Offer(ask.group, ask.founding, encode_message(message), reader.manifest.encode())
            await self._transfers.send(connection, sender, offer, reader)
        connection.close()


def read_offer(offer: Offer, message: Message, limits: Limits) -> Manifest:
    """Return the manifest of an offered snapshot. Raises FrameError if it is invalid, too large or not `message`'s."""
    try:
        manifest = Manifest.decode(offer.manifest)
    except ValueError as error:
        raise FrameError(str(error)) from None
    snapshot = message.snapshot
    if message.type is not MSG_SNAP or snapshot is None:
        raise FrameError(f"expected a MsgSnap, got a {message.type}")
    if snapshot.metadata != manifest.metadata or snapshot.data != manifest.reference().encode():
        raise FrameError("expected a manifest that belongs to the message, got another")
    if manifest.size > limits.snapshot_bytes:
        raise FrameError(f"expected a snapshot of at most {limits.snapshot_bytes} bytes, got {manifest.size}")
    return manifest


class _MessageLane:
    """One connection that carries messages."""

    def __init__(self, connection: Connection, sender: int, nodes: NodeTable, incoming: Incoming) -> None:
        self._connection = connection
        self._sender = sender
        self._nodes = nodes
        self._incoming = incoming
        self._refused_groups: set[tuple[int, int, str]] = set()

    def take(self, kind: int, body: bytes) -> int:
        """Process a frame, and return the number of messages in it (1 for other frames) as a measure of work."""
        try:
            if kind == Kind.MESSAGES:
                return self._take_messages(body)
            if kind == Kind.PING:
                self._connection.write(encode_frame(Kind.PONG))
            elif kind == Kind.NOTE:
                self._incoming.take_note(self._sender, *decode_note(body))
            elif kind == Kind.NODES:
                self._nodes.merge(decode_nodes(body))
            else:
                raise FrameError(f"expected messages, got a frame of kind {kind}")
        except FrameError as error:
            self._incoming.refuse(self._sender, str(error))
        return 1

    def _take_messages(self, body: bytes) -> int:
        messages = decode_messages(body)
        for group, founding, data in messages:
            try:
                message = self._incoming.read_message(self._sender, data)
                if message.type is MSG_SNAP:
                    raise FrameError("expected a snapshot over a connection of its own")
                self._incoming.hand_in(self._sender, group, founding, message)
            except (DecodeError, FrameError) as error:
                self._incoming.refuse(self._sender, str(error))
            except GroupNotHereError as error:
                self._refuse_group(group, founding, error.text)
        return len(messages)

    def _refuse_group(self, group: int, founding: int, text: str) -> None:
        """Tell the sender that this node does not serve the group, unless it was already told."""
        refusal = (group, founding, text)
        if refusal in self._refused_groups:
            return
        if len(self._refused_groups) >= _MAX_GROUP_REFUSALS:
            self._refused_groups.clear()
        self._refused_groups.add(refusal)
        self._connection.write(encode_group_refusal(group, founding, text))


def _report_bug(error: Exception) -> None:
    asyncio.get_running_loop().call_exception_handler(
        {"message": "the host failed to process a message from a peer", "exception": error}
    )
