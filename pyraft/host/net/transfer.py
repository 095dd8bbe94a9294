"""Transfers a snapshot from one node to another, over a dedicated connection.

    sender                          receiver
    OFFER manifest  ─────────────>  checks whether it is needed, and which blocks are missing
                    <─────────────  WANT blocks
    PIECE ...       ─────────────>  writes each complete block that matches the manifest
                    <─────────────  ARRIVED block
                                    at the end: fsyncs, renames, passes it to the group
                    <─────────────  TAKEN, or NOT_TAKEN with a reason

Only a few blocks are in flight (`_window`), so little is wasted if the connection breaks. Received blocks are kept, and
the next connection resumes from there, even from another sender with the same manifest. Reading, sending and writing of
consecutive blocks overlap. Only a few blocks are in memory, whatever the size of the snapshot.

A side that keeps the other waiting sends PING. Pings extend the wait to at most the timeout of the whole snapshot, and
never extend that of a block in flight. So a stalled peer cannot hold a transfer slot forever.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable
from itertools import chain, zip_longest
from typing import Final, TypeVar

from pyraft.host.base.metrics import HostMetrics
from pyraft.host.net.rate import Rate
from pyraft.host.net.snapshot_frames import (
    PIECE_BYTES,
    Offer,
    decode_arrived,
    decode_piece,
    decode_want,
    encode_arrived,
    encode_offer,
    encode_piece,
    encode_want,
)
from pyraft.host.snapshots.manifest import BLOCK_BYTES, Blocks, Manifest
from pyraft.host.snapshots.partial import Partial
from pyraft.host.snapshots.store import SnapshotReader, SnapshotStore
from pyraft.net.connection import Connection
from pyraft.net.framing import FrameError, Kind, encode_frame
from pyraft.net.limits import Limits
from pyraft.util.workers import Workers
from raftpb import Snapshot

logger = logging.getLogger(__name__)

T = TypeVar("T")
_MIN_WINDOW: Final = 3
_MAX_WINDOW: Final = 16
_WINDOW_SHARE: Final = 128
"""The window of unacknowledged blocks is 1/128 of all blocks, within the two limits above. A briefly busy disk or CPU
then does not stall a large snapshot, and ten broken connections waste about a tenth of it.
"""
_REPORT_SECONDS: Final = 10.0


class SnapshotProgress:
    """Progress of a snapshot transfer: `done` of `size` bytes have arrived, `resumed` of them in earlier attempts."""

    def __init__(
        self,
        group: int,
        peer: int,
        is_outgoing: bool,
        size: int,
        resumed: int,
        began: float,
        done: int = 0,
        name: str = "",
    ) -> None:
        self.group = group
        self.peer = peer
        self.is_outgoing = is_outgoing
        self.size = size
        self.resumed = resumed
        self.began = began
        self.done = done
        self.reported = 0.0
        self.name = name

    def add(self, size: int) -> None:
        """Count a block of `size` bytes, and log the progress periodically."""
        self.done += size
        now = asyncio.get_running_loop().time()
        if now - max(self.began, self.reported) >= _REPORT_SECONDS:
            self.reported = now
            self.report("is on its way")

    def report(self, text: str) -> None:
        """Log the progress, with `text` as the transfer's state."""
        seconds = max(asyncio.get_running_loop().time() - self.began, 0.001)
        way = f"to node {self.peer}" if self.is_outgoing else f"from node {self.peer}"
        rate = (self.done - self.resumed) / seconds / 2**20
        logger.info(
            "group %s: a snapshot %s %s: %.1f of %.1f MiB, %.1f of them from an earlier attempt, %.1f MiB/s",
            self.name,
            way,
            text,
            self.done / 2**20,
            self.size / 2**20,
            self.resumed / 2**20,
            rate,
        )


class Transfers:
    """All snapshot transfers to or from this node, and their shared limits."""

    def __init__(self, store: SnapshotStore, workers: Workers, limits: Limits, metrics: HostMetrics) -> None:
        self.store = store
        self.workers = workers
        self.limits = limits
        self.metrics = metrics
        self.active: list[SnapshotProgress] = []
        self.slots = asyncio.Semaphore(limits.outgoing_snapshots)
        """Limits the number of snapshots sent concurrently, except those that peers fetch."""
        self.asks: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        """A lock per node, held while fetching its snapshot. A second fetch could close the first's connection."""
        self.rate_out = Rate(limits.snapshot_bytes_per_second_out)
        self.rate_in = Rate(limits.snapshot_bytes_per_second_in)

    async def send(self, connection: Connection, peer: int, offer: Offer, reader: SnapshotReader) -> tuple[int, bytes]:
        """Offer a snapshot, send the requested blocks, and return the receiver's final frame.

        Raises OSError, FrameError or SnapshotDamagedError.
        """
        connection.write(encode_offer(offer))
        blocks = Blocks(reader.manifest)
        kind, body = await self.read(connection, reader.manifest.size)
        if kind != Kind.WANT:
            return kind, body
        wanted = decode_want(body, blocks.count)
        sender = _Sender(self, connection, reader, blocks)
        size = reader.manifest.size
        missing = sum(file.block_size(block) for one in wanted for file, block in map(blocks.find, one))
        now = asyncio.get_running_loop().time()
        name = self.store.name_of(offer.group)
        sender.progress = SnapshotProgress(
            offer.group, peer, True, size, size - missing, now, size - missing, name=name
        )
        self.active.append(sender.progress)
        try:
            answer = await sender.run(wanted)
            sender.progress.report("has arrived" if answer[0] == Kind.TAKEN else "was not taken")
            return answer
        finally:
            self.active.remove(sender.progress)

    async def receive(
        self, connection: Connection, peer: int, group: int, manifest: Manifest, check_needed: Callable[[], None]
    ) -> Snapshot:
        """Receive the missing blocks of a snapshot, and return the Snapshot that refers to the files.

        `check_needed` raises if the snapshot is no longer needed. Raises OSError or FrameError.
        """
        partial = await self.work(connection, self.workers.open(lambda: self.store.receive(group, manifest)))
        size, missing = manifest.size, partial.missing_bytes
        now = asyncio.get_running_loop().time()
        progress = SnapshotProgress(
            group, peer, False, size, size - missing, now, size - missing, name=self.store.name_of(group)
        )
        self.active.append(progress)
        self.metrics.snapshot_resumed_bytes += size - missing
        try:
            connection.write(encode_want(sorted(partial.missing)))
            await self._receive_blocks(connection, partial, progress, check_needed)
            snapshot = await self.work(connection, self.workers.run(partial.finish))
            progress.report("has arrived")
            return snapshot
        finally:
            self.active.remove(progress)
            partial.close()

    async def _receive_blocks(
        self, connection: Connection, partial: Partial, progress: SnapshotProgress, check_needed: Callable[[], None]
    ) -> None:
        """Receive the missing blocks, writing each while the next arrives."""
        missing = partial.missing.copy()
        writing: asyncio.Future[None] | None = None
        try:
            while missing:
                check_needed()
                number, data = await self._read_block(connection, partial, missing)
                missing.discard(number)
                if writing is not None:
                    await writing
                writing = asyncio.ensure_future(self._write_block(connection, partial, progress, number, data))
        finally:
            if writing is not None:  # even on failure: another connection may resume these files
                await writing

    async def _write_block(
        self, connection: Connection, partial: Partial, progress: SnapshotProgress, number: int, data: bytes
    ) -> None:
        try:
            await self.workers.run(lambda: partial.put(number, data))
        except ValueError as error:
            raise FrameError(str(error)) from None
        progress.add(len(data))
        self.metrics.snapshot_received_bytes += len(data)
        connection.write(encode_arrived(number))

    async def _read_block(self, connection: Connection, partial: Partial, missing: set[int]) -> tuple[int, bytes]:
        """Read the pieces of one block, which come in order. Raises TimeoutError if they come too slowly."""
        async with asyncio.timeout(self.limits.block_seconds(BLOCK_BYTES)) as limit:
            number, offset, data = await self._read_piece(connection, limit)
            if offset or number not in missing:
                raise FrameError(f"expected the beginning of a block that is missing, got {offset} of block {number}")
            size = partial.size(number)
            block = bytearray(data)
            while len(block) < size:
                again, offset, data = await self._read_piece(connection, limit)
                if again != number or offset != len(block):
                    raise FrameError(
                        f"expected block {number} from {len(block)} on, got block {again} from {offset} on"
                    )
                block += data
            return number, bytes(block)

    async def _read_piece(self, connection: Connection, limit: asyncio.Timeout) -> tuple[int, int, bytes]:
        """Read a piece within the rate limit, and extend the timeout `limit` by the time spent throttled."""
        kind, body = await self.read(connection)
        if kind != Kind.PIECE:
            raise FrameError(f"expected a piece of a block, got a frame of kind {kind}")
        piece = decode_piece(body)
        held = await self.rate_in.take(len(piece[2]))
        limit.reschedule((limit.when() or 0.0) + held)
        return piece

    async def read(self, connection: Connection, size: int = BLOCK_BYTES) -> tuple[int, bytes]:
        """Return the next frame other than PING.

        Raises TimeoutError after the time allowed for `size` bytes, or for one block if the peer does not even send
        PING.
        """
        async with asyncio.timeout(self.limits.block_seconds(size)):
            while True:
                async with asyncio.timeout(self.limits.block_seconds(BLOCK_BYTES)):
                    kind, body = await connection.read()
                if kind != Kind.PING:
                    return kind, body

    async def work(self, connection: Connection, work: Awaitable[T]) -> T:
        """Await `work`, and send PING meanwhile to keep the peer waiting."""
        task = asyncio.ensure_future(work)
        try:
            while not (await asyncio.wait([task], timeout=self.limits.ping_seconds))[0]:
                connection.write(encode_frame(Kind.PING))
            return task.result()
        finally:
            task.cancel()


class _Sender:
    """Sends blocks while it reads the receiver's acknowledgements."""

    progress: SnapshotProgress

    def __init__(self, shared: Transfers, connection: Connection, reader: SnapshotReader, blocks: Blocks) -> None:
        self._shared = shared
        self._connection = connection
        self._reader = reader
        self._blocks = blocks
        self._window = min(max(blocks.count // _WINDOW_SHARE, _MIN_WINDOW), _MAX_WINDOW)
        self._in_flight: dict[int, int] = {}
        """The sizes of the unacknowledged blocks, by block number."""
        self._heard = asyncio.Event()
        """Set when a block is acknowledged or, if none is in flight, on any sign of life from the receiver."""

    async def run(self, wanted: list[range]) -> tuple[int, bytes]:
        """Send the `wanted` blocks, and return the receiver's final frame, which may come early."""
        tasks = [asyncio.ensure_future(self._listen()), asyncio.ensure_future(self._send(wanted))]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if tasks[1].done():
                tasks[1].result()  # raises: `_send` ends only with an error
            return tasks[0].result()  # type: ignore[return-value]
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _listen(self) -> tuple[int, bytes]:
        while True:
            kind, body = await self._connection.read()
            before = len(self._in_flight)
            if kind == Kind.ARRIVED:
                self.progress.add(self._in_flight.pop(decode_arrived(body), 0))
            elif kind != Kind.PING:
                return kind, body
            if not before or len(self._in_flight) < before:
                self._heard.set()

    async def _send(self, wanted: list[range]) -> None:
        """Send the `wanted` blocks, then time out unless the receiver finishes first."""
        shared = self._shared
        numbers = list(chain.from_iterable(wanted))
        reading = self._read(numbers[0]) if numbers else None
        try:
            for number, next in zip_longest(numbers, numbers[1:]):
                assert reading is not None
                data = await reading
                reading = self._read(next) if next is not None else None
                while len(self._in_flight) >= self._window:
                    await self._wait()
                await self._send_block(number, data)
        finally:
            if reading is not None:
                reading.cancel()
        while self._in_flight:
            await self._wait()
        async with asyncio.timeout(shared.limits.block_seconds(self._reader.manifest.size)):
            while True:  # the receiver is syncing the files
                await self._wait()

    def _read(self, number: int) -> asyncio.Future[bytes]:
        """Start reading a block from disk. A read error surfaces only if the result is awaited."""
        file, block = self._blocks.find(number)
        reading = asyncio.ensure_future(self._shared.workers.run(lambda: self._reader.block(file, block)))
        reading.add_done_callback(lambda read: read.cancelled() or read.exception())
        return reading

    async def _send_block(self, number: int, data: bytes) -> None:
        shared = self._shared
        self._in_flight[number] = len(data)
        for offset in range(0, len(data), PIECE_BYTES):
            piece = data[offset : offset + PIECE_BYTES]
            await shared.rate_out.take(len(piece))
            self._connection.write(encode_piece(number, offset, piece))
            shared.metrics.snapshot_sent_bytes += len(piece)
            await self._connection.drain()

    async def _wait(self) -> None:
        """Wait for progress from the receiver. Raises TimeoutError."""
        self._heard.clear()
        limits = self._shared.limits
        seconds = limits.block_seconds(BLOCK_BYTES)
        try:
            async with asyncio.timeout(seconds):
                await self._heard.wait()
        except TimeoutError:
            least = limits.least_snapshot_bytes_per_second
            raise TimeoutError(
                f"no block has arrived within {seconds:.0f} s; expected {least} bytes a second"
            ) from None
