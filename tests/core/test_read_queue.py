"""`ReadQueue`, which holds reads until a quorum confirms them, compared with a list model."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from pyraft.core.read_queue import PendingRead, ReadQueue


def asked(*contexts: bytes) -> ReadQueue:
    queue = ReadQueue()
    for position, context in enumerate(contexts, 1):
        assert queue.add(PendingRead(1, context, 7)) == position
    return queue


def contexts(reads: list[PendingRead]) -> list[bytes]:
    return [read.context for read in reads]


def test_release_returns_pending_reads_in_arrival_order() -> None:
    queue = asked(b"a", b"b", b"c")
    assert contexts(queue.release(2)) == [b"a", b"b"]
    assert (len(queue), queue.confirmed, queue.last) == (1, 2, 3)
    assert contexts(queue.release(3)) == [b"c"]
    assert queue.last == 3


def test_read_queue_does_not_return_already_released_reads_or_newer_ones_on_a_repeated_release() -> None:
    queue = asked(b"a", b"b")
    queue.release(2)
    queue.add(PendingRead(1, b"c", 7))
    assert queue.release(2) == []
    assert queue.release(0) == []
    assert len(queue) == 1


def test_releasing_more_reads_than_are_queued_returns_all_queued_reads() -> None:
    queue = asked(b"a")
    # A configuration without voters confirms every position, so a huge one can occur.
    assert contexts(queue.release(2**62)) == [b"a"]
    assert queue.last == 1


def test_reads_with_the_same_context_are_queued_separately() -> None:
    queue = asked(b"a", b"a")
    assert contexts(queue.release(1)) == [b"a"]
    assert len(queue) == 1


def test_read_queue_remembers_the_newest_read_that_each_node_has_acknowledged() -> None:
    queue = asked(b"a", b"b", b"c")
    queue.acknowledge(2, 3)
    queue.acknowledge(2, 1)
    queue.acknowledge(3, 2)
    queue.acknowledge(4, 0)
    assert queue.acked == {2: 3, 3: 2}


def test_released_read_keeps_its_sender_context_and_index() -> None:
    queue = ReadQueue()
    queue.add(PendingRead(3, b"a", 7))
    (read,) = queue.release(1)
    assert (read.from_, read.context, read.index) == (3, b"a", 7)


@given(st.lists(st.one_of(st.none(), st.integers(0, 30)), max_size=40))
def test_random_adds_and_releases_return_each_read_once_in_arrival_order(calls: list[int | None]) -> None:
    queue = ReadQueue()
    added: list[bytes] = []
    released = 0
    # In `calls`, None adds a read, and a number releases the reads up to that position.
    for call in calls:
        if call is None:
            added.append(b"%d" % len(added))
            assert queue.add(PendingRead(1, added[-1], 0)) == len(added)
        else:
            now = max(released, min(call, len(added)))
            assert contexts(queue.release(call)) == added[released:now]
            released = now
        assert len(queue) == len(added) - released
        assert queue.last == len(added)
