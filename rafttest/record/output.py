"""Encodes the result of a node call as bytes, for comparing two runs, and formats those bytes as text.

A Ready is abbreviated: entry data and large snapshots are replaced by a checksum. An error's message is included only
for pyraft's own errors, because other messages may differ between the compiled and the interpreted build.
"""

from __future__ import annotations

import zlib
from copy import copy
from enum import Enum, IntEnum
from typing import Final

from pyraft import (
    CampaignRefusal,
    NodeFailedError,
    ProposalDroppedError,
    RaftError,
    ReadDroppedError,
    ReadDropReason,
    Ready,
    Role,
    SoftState,
    TransferRefusal,
)
from pyraft.core.describe import describe_conf_state, describe_hard_state, describe_message, describe_soft_state, quote
from raftpb.codec import encode_conf_state, encode_message
from raftpb.message import ConfState, Entry, HardState, Message
from rafttest.record.format import BadValueError, varint
from rafttest.record.values import (
    Cursor,
    describe_data,
    encode_any_message,
    encode_entries,
    encode_snapshot,
    encode_text,
    flag,
    framed,
    number,
    put_bytes,
    without_entries,
)


class Form(IntEnum):
    """The first byte of an output."""

    NOTHING = 0
    READY = 1
    CONF_STATE = 2
    REFUSAL = 3
    ERROR = 4


NOTHING: Final = bytes((Form.NOTHING,))
_READY: Final = bytes((Form.READY,))
_REASONS: Final = tuple(ReadDropReason)
_REFUSALS: Final[dict[str, Enum]] = {
    **{f"CampaignRefusal.{one.name}": one for one in CampaignRefusal},
    **{f"TransferRefusal.{one.name}": one for one in TransferRefusal},
}

_OWN_MODULES: Final = (RaftError.__module__, NodeFailedError.__module__)
"""The modules that define pyraft's errors. An application's subclass of such an error does not count as pyraft's."""

_SOFT, _HARD, _SYNC, _SNAPSHOT, _ANSWERS = 1, 2, 4, 8, 16


def of_nothing(answer: object) -> bytes:
    """Return the empty output, for a call whose result is None or is not compared."""
    return NOTHING


def of_error(error: BaseException) -> bytes:
    """Encode an exception that a call raised."""
    if type(error) is ProposalDroppedError or type(error) is ReadDroppedError:
        error = copy(error)  # A copy drops the advice text, which earlier releases did not include.
    text = str(error) if type(error).__module__ in _OWN_MODULES else ""
    return bytes((Form.ERROR,)) + encode_text(type(error).__name__) + encode_text(text)


def of_refusal(refusal: CampaignRefusal | TransferRefusal | None) -> bytes:
    """Encode the result of `campaign` or `transfer_leader`."""
    if refusal is None:
        return NOTHING
    return bytes((Form.REFUSAL,)) + encode_text(str(refusal))


def of_conf_state(state: ConfState) -> bytes:
    """Encode the result of `apply_conf_change`."""
    return bytes((Form.CONF_STATE,)) + framed(encode_conf_state(state))


def with_snapshot_synced(output: bytes) -> bytes:
    """Convert a format 1 output to the current format, in which a Ready with a snapshot has `must_sync` set."""
    if output[:1] == _READY and output[1] & _SNAPSHOT:
        return _READY + bytes((output[1] | _SYNC,)) + output[2:]
    return output


def of_ready(ready: Ready) -> bytes:
    """Encode a Ready in abbreviated form."""
    has_answers = bool(ready.read_states or ready.aborted_reads or ready.refused_conf_changes)
    flags = (
        (_SOFT if ready.soft_state is not None else 0)
        | (_HARD if ready.hard_state is not None else 0)
        | (_SYNC if ready.must_sync else 0)
        | (_SNAPSHOT if ready.snapshot is not None else 0)
        | (_ANSWERS if has_answers else 0)
    )
    parts = [_READY, bytes((flags,))]
    if ready.soft_state is not None:
        parts += [number(ready.soft_state.leader), varint(ready.soft_state.role)]
    if ready.hard_state is not None:
        parts += [number(ready.hard_state.term), number(ready.hard_state.vote), number(ready.hard_state.commit)]
    shortener = _Shortener()
    committed = shortener.short(ready.committed_entries)
    parts += [shortener.short(ready.entries), committed]
    parts.append(varint(len(ready.messages)))
    for m in ready.messages:
        _put_message(parts, m, shortener)
    if ready.snapshot is not None:
        parts.append(encode_snapshot(ready.snapshot))
    if has_answers:
        _put_answers(parts, ready)
    return b"".join(parts)


def _put_answers(parts: list[bytes], ready: Ready) -> None:
    parts.append(varint(len(ready.read_states)))
    for state in ready.read_states:
        parts.append(number(state.index))
        put_bytes(parts, state.context)
    parts.append(varint(len(ready.aborted_reads)))
    for read in ready.aborted_reads:
        put_bytes(parts, read.context)
        parts.append(varint(_REASONS.index(read.reason)))
    parts.append(varint(len(ready.refused_conf_changes)))
    for refused in ready.refused_conf_changes:
        parts.append(number(refused.index))
        parts.append(encode_text(refused.reason))


class _Shortener:
    """Abbreviates a list of entries to its length, its index range and a checksum, and caches the last result.

    One Ready holds the same entries several times: once for storage, and once for each follower. Comparing lists of the
    same objects is much cheaper than encoding them again.
    """

    def __init__(self) -> None:
        self._last: list[Entry] = []
        self._short = b"\0"

    def short(self, entries: list[Entry]) -> bytes:
        if not entries:
            return b"\0"
        if entries != self._last:
            first, last = entries[0], entries[-1]
            checksum = zlib.crc32(encode_entries(entries)).to_bytes(4, "little")
            position = number(first.index) + number(last.index) + number(last.term)
            self._last, self._short = entries, varint(len(entries)) + position + checksum
        return self._short


_BARE: Final = b"\0"
_WITH_MORE: Final = b"\1"
_ODD: Final = b"\2"
"""Tags for an encoded message: plain wire format, wire format plus abbreviated entries, or any other message."""


def _put_message(parts: list[bytes], m: Message, shortener: _Shortener) -> None:
    if m.to > 0 and m.from_ > 0 and m.snapshot is None and not m.responses:
        if m.entries:
            parts.append(_WITH_MORE)
            put_bytes(parts, encode_message(without_entries(m)))
            parts.append(shortener.short(m.entries))
        else:
            parts.append(_BARE)
            put_bytes(parts, encode_message(m))
        return
    parts.append(_ODD)
    parts.append(encode_any_message(without_entries(m)))
    parts.append(shortener.short(m.entries))
    parts.append(flag(m.snapshot is not None))
    if m.snapshot is not None:
        parts.append(encode_snapshot(m.snapshot))
    parts.append(varint(len(m.responses)))
    for response in m.responses:
        _put_message(parts, response, shortener)


# -- as text


def describe(output: bytes) -> list[str]:
    """Format an encoded output as lines of text. Raise BadValueError if it is malformed."""
    cursor = Cursor(output)
    lines = take(cursor)
    cursor.finish()
    return lines


def take(cursor: Cursor) -> list[str]:
    """Read the next output from `cursor`, and format it as lines of text."""
    form = cursor.byte()
    if form == Form.NOTHING:
        return ["nothing"]
    if form == Form.READY:
        return _ready_lines(cursor)
    if form == Form.CONF_STATE:
        return [describe_conf_state(cursor.conf_state())]
    if form == Form.REFUSAL:
        name = cursor.text()
        if name not in _REFUSALS:
            raise BadValueError(f"{name!r} is not a refusal")
        return [f"{name}: {_REFUSALS[name].value}"]
    if form == Form.ERROR:
        name, text = cursor.text(), cursor.text()
        return [f"raised {name}: {text}" if text else f"raised {name}"]
    raise BadValueError(f"{form} is not a valid form of an output")


def _ready_lines(cursor: Cursor) -> list[str]:
    flags = cursor.byte()
    if flags >= 2 * _ANSWERS:
        raise BadValueError(f"{flags} is not a valid set of Ready flags")
    lines = [f"Ready MustSync={'true' if flags & _SYNC else 'false'}"]
    if flags & _SOFT:
        leader, role = cursor.number(), cursor.byte()
        if role >= len(Role):
            raise BadValueError(f"{role} is not a Role")
        lines.append(f"  {describe_soft_state(SoftState(leader, Role(role)))}")
    if flags & _HARD:
        lines.append(f"  HardState {describe_hard_state(HardState(cursor.number(), cursor.number(), cursor.number()))}")
    for name in ("Entries", "CommittedEntries"):
        line = _entries_line(cursor)
        if line:
            lines.append(f"  {name} {line}")
    for _ in range(cursor.count()):
        lines += ["  " + line for line in _message_lines(cursor, 8)]
    if flags & _SNAPSHOT:
        lines.append(f"  Snapshot {_snapshot_text(cursor)}")
    if flags & _ANSWERS:
        lines += ["  " + line for line in _answer_lines(cursor)]
    return lines


def _snapshot_text(cursor: Cursor) -> str:
    snapshot = cursor.snapshot()
    metadata = snapshot.metadata
    return (
        f"Index:{metadata.index} Term:{metadata.term} {describe_conf_state(metadata.conf_state)} "
        f"({describe_data(snapshot.data)}, checksum {zlib.crc32(snapshot.data):08x})"
    )


def _answer_lines(cursor: Cursor) -> list[str]:
    lines = []
    for _ in range(cursor.count()):
        index = cursor.number()
        lines.append(f"ReadState {quote(cursor.blob())} at {index}")
    for _ in range(cursor.count()):
        context, reason = cursor.blob(), cursor.number()
        if reason >= len(_REASONS):
            raise BadValueError(f"{reason} is not a ReadDropReason")
        lines.append(f"AbortedRead {quote(context)}: {_REASONS[reason].name}")
    for _ in range(cursor.count()):
        index = cursor.number()
        lines.append(f"RefusedConfChange at {index}: {cursor.text()}")
    return lines


def _entries_line(cursor: Cursor) -> str:
    count = cursor.number()
    if count == 0:
        return ""
    first, last, term = cursor.number(), cursor.number(), cursor.number()
    checksum = int.from_bytes(bytes([cursor.byte() for _ in range(4)]), "little")
    return f"{count}: {first}..{last}, the last of term {term}, checksum {checksum:08x}"


def _message_lines(cursor: Cursor, depth: int) -> list[str]:
    if depth == 0:
        raise BadValueError("responses are nested too deep")
    form = bytes((cursor.byte(),))
    if form == _BARE:
        return [_message_text(_plain(cursor))]
    if form == _WITH_MORE:
        return [f"{_message_text(_plain(cursor))} Entries {_entries_line(cursor)}"]
    if form != _ODD:
        raise BadValueError(f"{form!r} is not a valid form of a message")
    lines = [_message_text(cursor.message())]
    line = _entries_line(cursor)
    if line:
        lines[-1] += f" Entries {line}"
    if cursor.flag():
        lines.append(f"  Snapshot {_snapshot_text(cursor)}")
    for _ in range(cursor.count()):
        lines += ["  then " + line for line in _message_lines(cursor, depth - 1)]
    return lines


def _message_text(m: Message) -> str:
    context = f" Context:{quote(m.context)}" if m.context else ""
    return describe_message(m) + context


def _plain(cursor: Cursor) -> Message:
    data = cursor.blob()
    return Cursor(b"\0" + varint(len(data)) + data).message()
