"""Frames between clients and nodes: golden bytes, round trips, and what is refused."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyraft.host.net.client_frames import (
    Ask,
    ClientKind,
    Code,
    Numbered,
    Welcome,
    decode_answers,
    decode_client_hello,
    decode_leader,
    decode_requests,
    decode_welcome,
    encode_answers,
    encode_client_hello,
    encode_leader,
    encode_requests,
    encode_welcome,
)
from pyraft.net.framing import FrameError, Kind, split_frame

U64 = st.integers(0, 2**64 - 1)
U32 = st.integers(1, 2**32 - 1)
ITEMS = st.lists(st.builds(Numbered, U64, st.integers(0, 255), st.binary(max_size=40)), min_size=1, max_size=20)


def body(frame: bytes, kind: ClientKind) -> bytes:
    """The body of a frame, which has to be one of `kind`."""
    found = split_frame(bytearray(frame), len(frame))
    assert found is not None
    assert (found[0], found[2]) == (kind, len(frame))
    return found[1]


@pytest.mark.parametrize(
    ("frame", "golden"),
    [
        pytest.param(encode_client_hello("shop"), "0000000f 2fbeb8bc 20 7079726166740d0a 0001 73686f70", id="HELLO"),
        pytest.param(
            encode_welcome(Welcome(2, 1024, 4096, 512)),
            "0000001f fd136388 21 7079726166740d0a 0001 0000000000000002 00000400 00001000 00000200",
            id="WELCOME",
        ),
        pytest.param(
            encode_requests(7, 3, [Numbered(5, Ask.PROPOSE, b"+1"), Numbered(6, Ask.READ, b"")]),
            "0000002d 8922f5f7 22 0000000000000007 0000000000000003 0000000000000005 02 00000002 2b31 "
            "0000000000000006 03 00000000",
            id="REQUESTS",
        ),
        pytest.param(
            encode_answers([Numbered(5, Code.NOT_LEADER, encode_leader(3, "a:1"))]),
            "00000019 ef2fdaca 23 0000000000000005 03 0000000b 0000000000000003 613a31",
            id="ANSWERS",
        ),
    ],
)
def test_each_frame_kind_encodes_to_its_golden_bytes(frame: bytes, golden: str) -> None:
    assert frame.hex() == golden.replace(" ", "")


def test_client_frame_kinds_do_not_overlap_with_peer_frame_kinds() -> None:
    assert set(map(int, ClientKind)).isdisjoint(set(map(int, Kind)))


@given(U64, U64, ITEMS)
def test_requests_round_trip(session: int, low: int, items: list[Numbered]) -> None:
    assert decode_requests(body(encode_requests(session, low, items), ClientKind.REQUESTS)) == (session, low, items)


@given(ITEMS)
def test_answers_round_trip(items: list[Numbered]) -> None:
    assert decode_answers(body(encode_answers(items), ClientKind.ANSWERS)) == items


@pytest.mark.long
@given(U64, U32, U32, U32, st.text(max_size=100))
def test_hello_and_welcome_round_trip(node: int, requests: int, size: int, longest: int, group: str) -> None:
    welcome = Welcome(node, requests, size, longest)
    assert decode_welcome(body(encode_welcome(welcome), ClientKind.WELCOME)) == welcome
    assert decode_client_hello(body(encode_client_hello(group), ClientKind.HELLO)) == group


@given(ITEMS, st.data())
def test_a_truncated_requests_frame_raises_frame_error(items: list[Numbered], data: st.DataObject) -> None:
    whole = body(encode_requests(1, 1, items), ClientKind.REQUESTS)
    last = 13 + len(items[-1].data)
    cut = data.draw(st.integers(len(whole) - last + 1, len(whole) - 1))
    with pytest.raises(FrameError):
        decode_requests(whole[:cut])


@given(st.binary(max_size=100))
def test_arbitrary_bytes_decode_or_raise_frame_error(data: bytes) -> None:
    for decode in (decode_client_hello, decode_welcome, decode_requests, decode_answers, decode_leader):
        with suppress(FrameError):
            decode(data)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        pytest.param(b"pyraft\r\n\0\x02", "client protocol 1 and the other 2", id="another version"),
        pytest.param(b"pyraft\r\n\0\x01\xff", "the name of a group", id="no UTF-8"),
        pytest.param(b"pyraft\r\n\0\x01" + b"x" * 1001, "the name of a group", id="a long name"),
        pytest.param(b"GET / HTTP/1.1", "the hello of a client", id="HTTP"),
    ],
)
def test_a_malformed_client_hello_raises_frame_error(data: bytes, text: str) -> None:
    with pytest.raises(FrameError, match=text):
        decode_client_hello(data)


def test_a_welcome_with_a_request_limit_of_zero_is_refused() -> None:
    with pytest.raises(FrameError, match="a window for at least one"):
        decode_welcome(body(encode_welcome(Welcome(1, 0, 1, 1)), ClientKind.WELCOME))


def test_a_frame_with_more_than_1024_requests_is_refused() -> None:
    items = [Numbered(number, Ask.READ, b"") for number in range(1025)]
    with pytest.raises(FrameError, match="1 to 1024"):
        decode_requests(body(encode_requests(0, 0, items), ClientKind.REQUESTS))
