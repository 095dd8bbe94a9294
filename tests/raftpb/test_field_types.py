"""Both builds refuse a buffer or text in place of bytes, and anything but a bool as a flag."""

from array import array

import pytest

from raftpb import ConfChange, ConfChangeV2, ConfState, Entry, Message, MessageType, Snapshot

BYTES = {
    "Entry.data": lambda value: Entry(data=value),
    "Snapshot.data": Snapshot,
    "Message.context": lambda value: Message(MessageType.MsgHeartbeat, context=value),
    "ConfChange.context": lambda value: ConfChange(context=value),
    "ConfChangeV2.context": lambda value: ConfChangeV2(context=value),
}
FLAGS = {
    "Message.reject": lambda value: Message(MessageType.MsgVoteResp, reject=value),
    "ConfState.auto_leave": lambda value: ConfState(auto_leave=value),
}


@pytest.mark.parametrize("make", BYTES.values(), ids=BYTES)
def test_a_field_for_bytes_takes_nothing_else(make):
    assert make(b"one") != make(b"another")
    for value in (bytearray(b"one"), memoryview(b"one"), array("q", [1]), "one", "", None, 1):
        with pytest.raises(TypeError, match="bytes"):
            make(value)


@pytest.mark.parametrize("make", FLAGS.values(), ids=FLAGS)
def test_a_flag_takes_nothing_but_a_bool(make):
    assert make(True) != make(False)
    for value in ("0", "false", b"", 0, 1, None):
        with pytest.raises(TypeError, match="bool"):
            make(value)
