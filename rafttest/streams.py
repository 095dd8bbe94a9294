"""Conformance tests for an implementation of `pyraft.host.Streams`, run in isolation and with real hosts."""

from __future__ import annotations

import asyncio
import inspect
import warnings
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from random import Random
from typing import Any, Final, TypeVar, cast

from pyraft.host import Group, GroupOptions, Host, HostOptions, Limits, Request, Streams, StreamServer

__all__ = ["CHECKS", "check_streams"]

MakeStreams = Callable[[int], Streams]

_TIMEOUT_SECONDS: Final = 60.0
_MAX_BUFFERED: Final = 64 * 2**20
"""A byte count larger than the OS socket buffers of the sender and the receiver combined."""
_PIECE: Final = bytes(2**16)


async def check_streams(
    make: MakeStreams, *, listen: str = "127.0.0.1:0", authenticated: bool = False, only: str | None = None
) -> None:
    """Test whether your implementation of `pyraft.host.Streams` behaves as a host requires.

    Args:
        make: A function that takes a node id from 1 to 3 and returns that node's `Streams`.
        listen: The address on which each node listens. Its port must be 0.
        authenticated: Pass True if your streams authenticate each node under the name `node-<id>`.
        only: The name of a single check in `CHECKS` to run. By default, all checks run.

    Raises:
        AssertionError: A check failed. The message names the check.
        ValueError: `only` is not the name of a check.

    Example:
        ```python
        def test_my_streams():
            asyncio.run(check_streams(make_streams))
        ```
    """
    names = [name for name in CHECKS if only in (None, name) and (authenticated or name != "wrong_name")]
    if only is not None and only not in CHECKS:
        raise ValueError(f"expected one of {', '.join(CHECKS)}, got {only!r}")
    if not names:
        warnings.warn(f"{only} needs authenticated=True, so nothing was checked", stacklevel=2)
    for name in names:
        try:
            async with asyncio.timeout(_TIMEOUT_SECONDS):
                await CHECKS[name](make, listen)
        except (AssertionError, OSError) as error:
            raise AssertionError(f"{name}: {str(error) or 'timed out'}; {CHECKS[name].__doc__}") from error


def _expect(condition: object, otherwise: str) -> None:
    if not condition:
        raise AssertionError(otherwise)


async def _until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.005)


# -- checks of the streams in isolation


class _End(asyncio.Protocol):
    transport: asyncio.Transport

    def __init__(self) -> None:
        self.received = bytearray()
        self.is_made = self.is_full = self.is_lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport, self.is_made = cast(asyncio.Transport, transport), True
        self.transport.set_write_buffer_limits(high=4 * len(_PIECE))

    def data_received(self, data: bytes) -> None:
        self.received += data

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_lost = True


T = TypeVar("T")


def _same(value: T) -> T:
    return value


@asynccontextmanager
async def _pairs(make: MakeStreams, listen: str, count: int) -> AsyncIterator[list[tuple[_End, _End]]]:
    """Open `count` streams from node 1 to node 2, and yield their ends in pairs. Every second pair has the accepting
    end first.
    """
    made: list[_End] = []
    pairs: list[tuple[_End, _End]] = []

    def make_end() -> _End:
        made.append(_End())
        return made[-1]

    server = await make(2).listen(listen, make_end)
    if not isinstance(getattr(server, "address", None), str):
        # Close by duck typing: uvloop's server is not an AbstractServer, and the loop cannot close while it is open.
        if hasattr(server, "close") and inspect.isawaitable(closing := server.close()):
            await closing
        raise AssertionError(f"listen has returned a {type(server).__name__}, which has no `address`")
    streams = make(1)
    try:
        for number in range(count):
            end = _End()
            await streams.connect(server.address, partial(_same, end))
            _expect(end.is_made, "connect has returned before connection_made")
            await _until(lambda: made and made[-1].is_made)
            pairs.append((made.pop(), end) if number % 2 else (end, made.pop()))
        yield pairs
    finally:
        ends = [end for pair in pairs for end in pair]
        for end in ends:
            if not end.is_lost:
                end.transport.abort()
        await server.close()
    await _until(lambda: all(end.is_lost for end in ends))


async def _order(make: MakeStreams, listen: str) -> None:
    """All bytes arrive in order, even those written just before `close`. The peer then learns of the close."""
    random = Random(1)
    async with _pairs(make, listen, 2) as pairs:
        for sender, receiver in pairs:
            pieces = [random.randbytes(size) for size in (1, 5 * 2**20, 3, 70_000, 1)]
            for piece in pieces:
                sender.transport.write(piece)
            sender.transport.close()
            await _until(lambda: receiver.is_lost)  # noqa: B023
            _expect(receiver.received == b"".join(pieces), f"{len(receiver.received)} bytes came, or other ones")


async def _abort(make: MakeStreams, listen: str) -> None:
    """After `abort` both ends get `connection_lost`."""
    async with _pairs(make, listen, 2) as pairs:
        for first, _ in pairs:
            first.transport.abort()
        await _until(lambda: all(end.is_lost for pair in pairs for end in pair))


async def _stalled_reader(make: MakeStreams, listen: str) -> None:
    """A paused reader blocks its own writer but no other stream. When it resumes, all data arrives."""
    async with _pairs(make, listen, 4) as pairs:
        for (sender, receiver), (other_sender, other_receiver) in zip(pairs[:2], pairs[2:], strict=True):
            receiver.transport.pause_reading()
            written = await _fill(sender)
            _expect(len(receiver.received) < 2**20, "data was delivered after pause_reading")
            other_sender.transport.write(b"heartbeat")
            await _until(lambda: other_receiver.received == b"heartbeat")  # noqa: B023
            receiver.transport.resume_reading()
            await _until(lambda: len(receiver.received) == written and not sender.is_full)  # noqa: B023


async def _fill(end: _End) -> int:
    """Write until writing stays paused; return the number of bytes."""
    written = 0
    while not end.is_full:
        while not end.is_full:
            end.transport.write(_PIECE)
            written += len(_PIECE)
            _expect(written < _MAX_BUFFERED, f"{written} bytes were taken for a reader that reads nothing")
        await asyncio.sleep(0.05)
    return written


async def _refused(make: MakeStreams, listen: str) -> None:
    """Binding a used port raises `OSError`. Connecting to a closed one raises `ConnectionRefusedError` with errno."""
    server = await make(2).listen(listen, _End)
    try:
        await (await make(3).listen(server.address, _End)).close()
    except OSError:
        pass
    else:
        raise AssertionError("two nodes have listened at one address")
    finally:
        await server.close()
    try:
        await make(1).connect(server.address, _End)
    except ConnectionRefusedError as error:
        _expect(error.errno is not None, "the error has no errno")
    else:
        raise AssertionError("a closed server has accepted a stream")


# -- checks with real hosts


class _Cut:
    """A `Streams` wrapper that, while `is_on`, aborts each stream after a random number of received bytes."""

    def __init__(self, streams: Streams, seed: int) -> None:
        self.is_on = False
        self.cuts = 0
        self.random = Random(seed)
        self._streams = streams

    async def connect(self, address: str, protocol_factory: Callable[[], asyncio.Protocol]) -> None:
        await self._streams.connect(address, lambda: _CutEnd(protocol_factory(), self))

    async def listen(self, address: str, protocol_factory: Callable[[], asyncio.Protocol]) -> StreamServer:
        return await self._streams.listen(address, lambda: _CutEnd(protocol_factory(), self))


class _CutEnd(asyncio.Protocol):
    def __init__(self, inner: asyncio.Protocol, cut: _Cut) -> None:
        self._inner, self._cut = inner, cut
        # Log-uniform, so that cuts hit handshakes as often as snapshots.
        self._left = int(2 ** cut.random.uniform(0, 24))

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._inner.connection_lost(exc)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._inner.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if not self._cut.is_on or len(data) < self._left:
            self._left -= len(data) * self._cut.is_on
            self._inner.data_received(data)
        elif self._left:
            self._inner.data_received(data[: self._left])
            self._left = 0
            self._cut.cuts += 1
            self._transport.abort()


class _Journal:
    """A state machine that keeps every request."""

    def __init__(self) -> None:
        self.data = b""

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        self.data += b"".join(request.data for request in requests)
        return [b""] * len(requests)

    def capture(self) -> Callable[[], bytes]:
        return partial(_same, self.data)

    def install(self, data: bytes) -> None:
        self.data = data


_QUICK: Final[dict[str, Any]] = {
    "data_dir": None,
    "insecure": True,  # The caller chooses the address, and these hosts have no data of value.
    "tick_seconds": 0.03,
    "limits": Limits(first_retry_seconds=0.01, last_retry_seconds=0.05, refused_retry_seconds=0.05),
}


async def _bootstrap(stack: AsyncExitStack, streams: Streams, listen: str) -> Host:
    """Start node 1 on a free address as the cluster's only initial member."""
    server = await streams.listen(listen, _End)
    await server.close()
    options = HostOptions(cluster="streams", node=1, founders={1: server.address}, **_QUICK)
    return await stack.enter_async_context(await Host.open(options, streams=streams))


async def _join(stack: AsyncExitStack, streams: Streams, listen: str, id: int, first: Host) -> Host:
    options = HostOptions(cluster="streams", node=id, join=[first.address], listen=listen, **_QUICK)
    return await stack.enter_async_context(await Host.open(options, streams=streams))


async def _hosts(make: MakeStreams, listen: str) -> None:
    """Hosts elect leaders, replicate entries and snapshots, and stay consistent while streams break at random."""
    random, options = Random(2), GroupOptions(catch_up_entries=0, request_seconds=_TIMEOUT_SECONDS)
    cuts = [_Cut(make(id), id) for id in (1, 2, 3)]
    journals = [_Journal() for _ in cuts]
    async with AsyncExitStack() as stack:
        first = await _bootstrap(stack, cuts[0], listen)
        groups: list[Group] = [await first.open_group("journal", journals[0], options=options)]
        written = [random.randbytes(2**19) for _ in range(6)]
        for data in written:
            await groups[0].propose(data)
        await groups[0].snapshot()
        for cut in cuts:
            cut.is_on = True
        for id in (2, 3):
            host = await _join(stack, cuts[id - 1], listen, id, first)
            groups.append(await host.open_group("journal", journals[id - 1], options=options))
            await groups[0].change(add={id: host.address})
        while len(written) < 30 or sum(cut.cuts for cut in cuts) < 5:
            written.append(random.randbytes(20_000))
            await groups[len(written) % 3].propose(written[-1])
        for cut in cuts:
            cut.is_on = False
        await first.close()
        for group, journal in zip(groups[1:], journals[1:], strict=True):
            await group.read()
            _expect(journal.data == b"".join(written), "a member has other data than was written")


async def _wrong_name(make: MakeStreams, listen: str) -> None:
    """A node that authenticates under another node's name is refused."""
    async with AsyncExitStack() as stack:
        first = await _bootstrap(stack, make(1), listen)
        group = await first.open_group("journal", _Journal())
        second = await _join(stack, make(3), listen, 2, first)
        await group.change(learners={2: second.address}, wait=False)
        await _until(lambda: 2 in first.peers() and (first.peers()[2].connected or "node-3" in str(first.peers()[2])))
        _expect(not first.peers()[2].connected, "node 2 was admitted with the streams of node 3")


CHECKS: Final[dict[str, Callable[[MakeStreams, str], Awaitable[None]]]] = {
    check.__name__[1:]: check for check in (_order, _abort, _stalled_reader, _refused, _hosts, _wrong_name)
}
"""The checks by name, so that each can run as a separate test."""
