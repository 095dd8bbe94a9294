"""raftpb's encoding, beside the C library of protobuf."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from benchmarks.wide.use import VALUE, Baseline, Stopwatch, Use
from raftpb import Entry, Message, MessageType, Snapshot, decode_message, encode_message, raft_pb2
from raftpb.pb import from_pb, to_pb

_BYTES_IN_A_ROUND: Final = 1 << 20


def _append(count: int, data: bytes = VALUE) -> Message:
    entries = [Entry(term=7, index=5000 + number, data=data) for number in range(count)]
    return Message(MessageType.MsgApp, 2, 1, 7, entries=entries)


def _long_entry(kib: int) -> Message:
    return _append(1, VALUE * 8 * kib)


def _snapshot(kib: int) -> Message:
    return Message(MessageType.MsgSnap, 2, 1, 7, snapshot=Snapshot(VALUE * 8 * kib))


def _parse(data: bytes) -> object:
    """Decode with protobuf, which makes Python's objects only for the fields that are read."""
    message = raft_pb2.Message.FromString(data)
    return message.snapshot.data, [(entry.Index, entry.Term, entry.Data) for entry in message.entries]


def _convert(
    make: Callable[[int], Message], prepare: Callable[[Message], object], call: Callable[[Any], object], size: int
) -> float:
    message = make(size)
    given, times = prepare(message), 3 + _BYTES_IN_A_ROUND // len(encode_message(message))
    watch = Stopwatch()
    for _ in range(times):
        call(given)
    return watch.per(times * size)


def uses() -> Iterator[Use]:
    """Yield each direction, for small and for large messages."""
    for name, item, size, make in (
        ("an append", "entry", 20, _append),
        ("a long entry", "KiB", 100, _long_entry),
        ("a snapshot", "KiB", 20_000, _snapshot),  # Neither size fits the processor's cache.
    ):
        load = partial(_convert, make)
        writing = Baseline("protobuf", partial(load, to_pb, raft_pb2.Message.SerializeToString), is_peer=True)
        reading = Baseline("protobuf", partial(load, encode_message, _parse), is_peer=True)
        yield Use(f"encode {name}", item, size, partial(load, lambda message: message, encode_message), writing)
        yield Use(f"decode {name}", item, size, partial(load, encode_message, decode_message), reading)
        yardstick = Baseline("protobuf's decoding", reading.load)
        yield Use(f"to_pb of {name}", item, size, partial(load, lambda message: message, to_pb), yardstick)
        yield Use(f"from_pb of {name}", item, size, partial(load, to_pb, from_pb), yardstick)
