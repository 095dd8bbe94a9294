"""Encoding and decoding of frames between nodes: golden bytes, limits, and malformed input."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyraft.disk.identity import MAX_ADDRESS_BYTES
from pyraft.host.net.frames import (
    BATCH_MESSAGES,
    Lane,
    decode_group_refusal,
    decode_hello,
    decode_messages,
    decode_nodes,
    decode_note,
    decode_refusal,
    encode_group_refusal,
    encode_hello,
    encode_messages,
    encode_nodes,
    encode_note,
    encode_refusal,
    pack_message,
)
from pyraft.host.net.nodes import MAX_NAME_BYTES, Hello, Node
from pyraft.host.net.snapshot_frames import (
    Ask,
    Offer,
    decode_arrived,
    decode_ask,
    decode_offer,
    decode_piece,
    decode_want,
    encode_arrived,
    encode_ask,
    encode_not_taken,
    encode_offer,
    encode_piece,
    encode_want,
)
from pyraft.net.framing import HELLO_BYTES, TEXT_BYTES, FrameError, Kind, encode_frame, split_frame
from pyraft.net.refusal import Refusal

NODE = Node(id=1, address="10.0.0.1:7000", client="http://a", directory=0xD1, incarnation=3, nonce=0xABCDEF)
HELLO = Hello(cluster="prod", cluster_id="0123456789abcdef", to=2, node=NODE)

GOLDEN: dict[str, tuple[bytes, str]] = {
    "hello": (
        encode_hello(Kind.HELLO, Lane.MESSAGES, HELLO),
        "00000065 b7961243 01 "
        "7079726166740d0a0001010000000000000002000470726f64001030313233343536373839616263"
        "646566000000000000000100000000000000d100000000000000030000000000abcdef000d31302e"
        "302e302e313a373030300008687474703a2f2f61",
    ),
    "welcome": (
        encode_hello(Kind.WELCOME, Lane.SNAPSHOT, HELLO),
        "00000065 01c2db83 02 "
        "7079726166740d0a0001020000000000000002000470726f64001030313233343536373839616263"
        "646566000000000000000100000000000000d100000000000000030000000000abcdef000d31302e"
        "302e302e313a373030300008687474703a2f2f61",
    ),
    "refused": (encode_refusal(Refusal.STALE, "stop"), "00000007 04e64788 03 000873746f70"),
    "nodes": (
        b"".join(encode_nodes([NODE, Node(id=2)])),
        "0000005e 322b4c13 04 "
        "000000000000000100000000000000d100000000000000030000000000abcdef000d31302e302e30"
        "2e313a373030300008687474703a2f2f610000000000000002000000000000000000000000000000"
        "00000000000000000000000000",
    ),
    "messages": (
        b"".join(encode_messages([pack_message(7, 9, b"ab"), pack_message(8, 0, b"")])),
        "00000023 67cfe1b8 05 00000000000000070000000900000002616200000000000000080000000000000000",
    ),
    "ping": (encode_frame(Kind.PING), "00000001 3b614ab8 06"),
    "pong": (encode_frame(Kind.PONG), "00000001 4c667a2e 07"),
    "note": (encode_note(5, b"xy"), "00000004 2c040f7e 08 057879"),
    "group refused": (
        encode_group_refusal(7, 9, "closed"),
        "00000013 0dede8a5 09 000000000000000700000009636c6f736564",
    ),
    "taken": (encode_frame(Kind.TAKEN), "00000001 dbb4a3a6 0c"),
    "not taken": (encode_not_taken("old"), "00000004 13320a36 0d 6f6c64"),
    "offer": (encode_offer(Offer(7, 9, b"m", b"{}")), "00000014 6736b0e4 0e 000000000000000700000009000000016d7b7d"),
    "want": (encode_want([0, 1, 2, 5]), "00000011 8907414b 0f 00000000000000030000000500000001"),
    "piece": (encode_piece(5, 262144, b"data"), "0000000d 891cad7b 10 000000050004000064617461"),
    "arrived": (encode_arrived(5), "00000005 ebc8bda0 11 00000005"),
    "ask": (encode_ask(Ask(7, 9, 100)), "00000015 752bc358 12 0000000000000007000000090000000000000064"),
}

DECODERS: dict[str, Callable[[bytes], object]] = {
    "hello": decode_hello,
    "refused": decode_refusal,
    "nodes": decode_nodes,
    "messages": decode_messages,
    "note": decode_note,
    "group refused": decode_group_refusal,
    "offer": decode_offer,
    "want": lambda body: decode_want(body, 9),
    "piece": decode_piece,
    "arrived": decode_arrived,
    "ask": decode_ask,
}


@pytest.mark.parametrize(("frame", "expected"), GOLDEN.values(), ids=GOLDEN)
def test_each_frame_kind_encodes_to_its_golden_bytes(frame: bytes, expected: str) -> None:
    assert frame.hex() == expected.replace(" ", "")


def test_golden_byte_samples_cover_every_frame_kind() -> None:
    assert {frame[8] for frame, _ in GOLDEN.values()} == set(Kind)


def test_refusal_codes_keep_their_numbers() -> None:
    assert {code.name: code.value for code in Refusal} == {
        "UNKNOWN": 0,
        "MALFORMED": 1,
        "PROTOCOL": 2,
        "OTHER_NAME": 3,
        "OTHER_CLUSTER": 4,
        "WRONG_NODE": 5,
        "SAME_ID": 6,
        "OTHER_DIRECTORY": 7,
        "STALE": 8,
        "REMOVED": 9,
        "NO_MEMBER": 10,
        "BUSY": 11,
        "OTHER_CERTIFICATE": 12,
        "UNKNOWN_GROUP": 13,
        "WAITING": 14,
        "RECOVERED": 15,
    }


class TestSplitting:
    @given(st.sampled_from(Kind), st.binary(max_size=300), st.binary(max_size=20))
    def test_split_frame_returns_a_frame_only_once_it_is_complete(self, kind: Kind, body: bytes, rest: bytes) -> None:
        frame = encode_frame(kind, body)
        for length in range(len(frame)):
            assert split_frame(bytearray(frame[:length]), 1000) is None
        assert split_frame(bytearray(frame + rest), 1000) == (kind, body, len(frame))

    @given(st.binary(max_size=60))
    def test_split_frame_raises_only_frame_error_on_arbitrary_bytes(self, data: bytes) -> None:
        try:
            split_frame(bytearray(data), 100)
        except FrameError:
            return

    @given(st.binary(min_size=1, max_size=60), st.data())
    def test_a_flipped_bit_fails_the_checksum(self, body: bytes, data: st.DataObject) -> None:
        frame = bytearray(encode_frame(Kind.NOTE, body))
        bit = data.draw(st.integers(32, 8 * len(frame) - 1))
        frame[bit // 8] ^= 1 << bit % 8
        with pytest.raises(FrameError, match="checksum"):
            split_frame(frame, 100)

    @pytest.mark.parametrize(("length", "fits"), [(0, False), (1, True), (100, True), (101, False), (2**32 - 1, False)])
    def test_an_invalid_frame_length_is_refused_from_the_header_alone(self, length: int, fits: bool) -> None:
        head = bytearray(length.to_bytes(4, "big") + bytes(5))
        if fits and length > 1:
            assert split_frame(head, 100) is None
        else:
            with pytest.raises(FrameError, match="checksum" if fits else "1 to 100 bytes"):
                split_frame(head, 100)


class TestBodies:
    @pytest.mark.long
    @pytest.mark.parametrize("decode", DECODERS.values(), ids=DECODERS)
    @given(data=st.data())
    def test_arbitrary_bodies_decode_or_raise_frame_error(
        self, decode: Callable[[bytes], object], data: st.DataObject
    ) -> None:
        sound = [frame[9:] for frame, _ in GOLDEN.values()]
        body = bytearray(data.draw(st.one_of(st.binary(max_size=80), st.sampled_from(sound))))
        for at, value in data.draw(st.lists(st.tuples(st.integers(0, 100), st.integers(0, 255)), max_size=3)):
            if at < len(body):
                body[at] = value
        try:
            decode(bytes(body[: data.draw(st.integers(0, len(body)))]))
        except FrameError:
            return

    def test_the_longest_hello_fits_into_a_first_frame(self) -> None:
        long = "ä" * (MAX_ADDRESS_BYTES // 2)
        node = Node(id=1, address=long, client=long, directory=1, incarnation=1, nonce=1)
        hello = Hello(cluster="n" * MAX_NAME_BYTES, cluster_id="f" * 64, to=0, node=node)
        frame = encode_hello(Kind.HELLO, Lane.INTRODUCTION, hello)
        found = split_frame(bytearray(frame), HELLO_BYTES)
        assert found is not None
        assert decode_hello(found[1]) == (Lane.INTRODUCTION, hello)

    def test_a_large_node_table_is_split_into_several_frames(self) -> None:
        nodes = [Node(id=id, address=f"10.0.0.1:{id}") for id in range(1, 2502)]
        frames = list(encode_nodes(nodes))
        assert len(frames) == 3
        assert [node for frame in frames for node in decode_nodes(frame[9:])] == nodes
        assert list(encode_nodes([])) == [encode_frame(Kind.NODES)]

    def test_a_frame_with_more_than_1000_nodes_is_refused(self) -> None:
        """Peers send each other lists of node addresses. A receiver parses a whole frame of them in one event loop
        iteration, so the number of nodes in a frame has to be limited.
        """
        one = next(iter(encode_nodes([Node(id=1, address="10.0.0.1:1")])))[9:]
        assert len(decode_nodes(one * 1000)) == 1000
        with pytest.raises(FrameError, match="at most 1000 nodes"):
            decode_nodes(one * 1001)

    def test_a_frame_with_more_than_1024_messages_is_refused(self) -> None:
        piece = pack_message(0, 0, b"")
        assert len(decode_messages(piece * BATCH_MESSAGES)) == BATCH_MESSAGES
        with pytest.raises(FrameError, match="at most 1024 messages"):
            decode_messages(piece * (BATCH_MESSAGES + 1))

    def test_text_of_a_refusal_frame_is_escaped_and_truncated_to_one_printable_line(self) -> None:
        assert decode_refusal(b"\x00\x63a\r\n\xff" + b"b" * 2000) == (
            Refusal.UNKNOWN,
            "a\\r\\n\N{REPLACEMENT CHARACTER}" + "b" * (TEXT_BYTES - 4),
        )
        assert len(encode_refusal(Refusal.BUSY, "x" * 5000)) == 11 + TEXT_BYTES
