"""The parts of the protobuf wire format that the codec needs: varints, fields, and skipping unknown fields.

A message is a sequence of fields. Each field is a tag (field number << 3 | wire type) and a payload that depends on the
wire type: 0 is a varint, 1 is eight bytes, 2 is a length and that many bytes, 5 is four bytes, and 3 and 4 start and
end a group. A varint holds seven bits per byte, lowest first, with the top bit set in every byte but the last.

Invariants: `[pos, end)` is the unread part of a message, and no byte at or after `end` is read. Invalid bytes raise
only DecodeError. Each function takes time linear in the bytes that it consumes. `depth` is the number of nesting levels
still allowed. A number of 2^63 or more is returned as -1, because it is rejected only if its field is used. A varint of
more than 64 bits is always rejected, as in Go (other libraries drop the extra bits).

Source: the protobuf encoding guide.
"""

from __future__ import annotations

from typing import Final

from raftpb.errors import DecodeError
from raftpb.integers import u64

MAX_DEPTH: Final = 100
"""Maximal nesting of submessages and groups; protobuf's own default."""

CUT_SHORT: Final = "cut short"
FIELD_ZERO: Final = "field number 0"
TOO_DEEP: Final = "messages or groups nested more than 100 deep"
TOO_LARGE: Final = "a number is 2^63 or more"

HEAD_TAGS: Final = 0x20_00_18_00_10_00_08
"""The tags of type, receiver, sender and term in a message's first eight bytes, as a little-endian integer.

Each tag is followed by a one-byte value if that value is below 128. This is the usual case, and it lets the codec read
or write all four fields at once.
"""

HEAD_MASK: Final = 0xFF_80_FF_80_FF_80_FF
"""Selects the tags and continuation bits of a message's first eight bytes, for comparison with `HEAD_TAGS`.

The last continuation bit must be 0 too. It is the sign bit and is checked separately.
"""

_MAX_32_BITS: Final = 2**32 - 1


def read_varint(data: bytes, pos: u64, end: u64) -> tuple[u64, u64]:
    """Read the varint at `pos`. Return its value (-1 if 2^63 or more) and the position after it."""
    value: u64 = 0
    shift: u64 = 0
    stop = pos + 9 if end - pos > 9 else end
    while pos < stop:
        byte: u64 = data[pos]
        pos += 1
        value |= (byte & 127) << shift
        if byte < 128:
            return value, pos
        shift += 7
    if pos == end:
        raise DecodeError(CUT_SHORT)
    if data[pos] > 1:
        raise DecodeError("a varint has more than 64 bits")
    return (value if data[pos] == 0 else -1), pos + 1


def read_length(data: bytes, pos: u64, end: u64) -> tuple[u64, u64]:
    """Read the length or tag at `pos`, and return it and the position after it.

    It may have at most 32 bits in five bytes. A length is not checked against the remaining input.
    """
    value: u64 = 0
    shift: u64 = 0
    while pos < end and shift < 35:
        byte: u64 = data[pos]
        pos += 1
        value |= (byte & 127) << shift
        if byte < 128 and value <= _MAX_32_BITS:
            return value, pos
        shift += 7
    raise DecodeError("a tag or length is cut short or has more than 32 bits")


def read_rest(data: bytes, pos: u64, end: u64, tag: u64, value: u64) -> tuple[u64, u64, u64]:
    """Finish reading a field header whose tag or value has several bytes, and return the same as `read_head`.

    `tag` and `value` are the two bytes already read before `pos`. There is a fast path for numbers and lengths of two
    or three bytes, which covers nearly all cases.
    """
    if tag & 0x85 == 0 and pos < end:  # a one-byte tag with wire type 0 or 2
        byte: u64 = data[pos]
        value += (byte - 1) << 7
        if byte < 128:
            return tag, value, pos + 1
        if pos + 1 < end:
            byte = data[pos + 1]
            value += (byte - 1) << 14
            if byte < 128:
                return tag, value, pos + 2
    return read_head(data, pos - 2, end)


def read_head(data: bytes, pos: u64, end: u64) -> tuple[u64, u64, u64]:
    """Read the field header at `pos`. Return the tag, the number or length after it, and the next position.

    For wire types with neither a number nor a length, one byte is still consumed. `skip_field` allows for that.
    """
    tag, pos = read_length(data, pos, end)
    value: u64 = 0
    if tag < 8:
        raise DecodeError(FIELD_ZERO)
    if tag & 7 == 0:
        value, pos = read_varint(data, pos, end)
    elif tag & 7 == 2:
        value, pos = read_length(data, pos, end)
    elif pos < end:
        pos += 1
    else:
        raise DecodeError(CUT_SHORT)
    return tag, value, pos


def read_field(data: bytes, pos: u64, end: u64, depth: u64) -> tuple[u64, u64, u64]:
    """Read the field at `pos` and return `(tag, value, next_pos)`.

    For a varint field, `value` is the number. For a length-delimited field, the payload is `data[value:next_pos]`. The
    schema uses no other wire type, and `value` has no meaning for them.
    """
    tag, value, pos = read_head(data, pos, end)
    if tag & 7 == 0:
        return tag, value, pos
    return tag, pos, skip_field(data, pos, end, tag, value, depth)


def skip_field(data: bytes, pos: u64, end: u64, tag: u64, value: u64, depth: u64) -> u64:
    """Return the position after a field. Its `tag` and `value` (number or length) were already read, up to `pos`."""
    wire = tag & 7
    if tag < 8:
        raise DecodeError(FIELD_ZERO)
    if wire == 0:
        return pos
    if wire == 3:
        return _skip_group(data, pos - 1, end, tag, depth - 1)
    size: u64
    if wire == 2:
        size = value
    elif wire == 1:
        size = 7
    elif wire == 5:
        size = 3
    else:
        raise DecodeError(f"wire type {wire}, which begins no field")
    if size > end - pos:
        raise DecodeError(CUT_SHORT)
    return pos + size


def _skip_group(data: bytes, pos: u64, end: u64, begin: u64, depth: u64) -> u64:
    if depth < 0:
        raise DecodeError(TOO_DEEP)
    while pos < end:
        tag, after = read_length(data, pos, end)
        if tag == begin + 1:
            return after
        _, _, pos = read_field(data, pos, end, depth)
    raise DecodeError(CUT_SHORT)
