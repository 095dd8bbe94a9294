"""`Inflights`, the window of a follower's unacknowledged appends, compared with a list model."""

from __future__ import annotations

import copy
import pickle

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from pyraft.core.errors import InvariantError
from pyraft.core.tracker.inflights import Inflights
from pyraft.core.types import NO_LIMIT


def filled(capacity: int, *indexes: int) -> Inflights:
    return Inflights(capacity, NO_LIMIT, [(index, index * 10) for index in indexes])


@pytest.mark.parametrize(
    ("acked", "left"),
    [
        pytest.param(0, [1, 2, 3, 4], id="below all"),
        pytest.param(1, [2, 3, 4], id="the oldest"),
        pytest.param(3, [4], id="several at once"),
        pytest.param(4, [], id="all"),
        pytest.param(9, [], id="beyond all"),
    ],
)
def test_free_le_frees_messages_up_to_the_index(acked: int, left: list[int]) -> None:
    window = filled(4, 1, 2, 3, 4)
    window.free_le(acked)
    assert window.entries() == [(index, index * 10) for index in left]
    assert window.count() == len(left)
    assert window.size_bytes() == 10 * sum(left)


def test_free_le_keeps_a_partly_acknowledged_message() -> None:
    window = filled(4, 5, 10)
    window.free_le(9)
    assert window.entries() == [(10, 100)]


@pytest.mark.parametrize(
    ("capacity", "max_bytes", "sizes", "full"),
    [
        pytest.param(2, NO_LIMIT, [9], False, id="room for one more message"),
        pytest.param(2, NO_LIMIT, [9, 9], True, id="all messages used"),
        pytest.param(9, 10, [9], False, id="one byte left"),
        pytest.param(9, 10, [9, 1], True, id="the byte limit reached"),
        pytest.param(9, 10, [9, 99], True, id="the byte limit overshot by one message"),
        pytest.param(9, 10, [0, 0, 0], False, id="messages without data cost no bytes"),
    ],
)
def test_window_is_full_at_the_message_or_byte_limit(
    capacity: int, max_bytes: int, sizes: list[int], full: bool
) -> None:
    window = Inflights(capacity, max_bytes)
    for index, size in enumerate(sizes, start=1):
        window.add(index, size)
    assert window.is_full() is full


def test_adding_to_a_full_inflight_window_raises_invariant_error() -> None:
    window = filled(2, 1, 2)
    with pytest.raises(InvariantError, match=r"^entry 3 was sent into a full window of 2 messages and 30 bytes$"):
        window.add(3, 1)
    assert window == filled(2, 1, 2)


def test_window_of_unlimited_capacity_can_be_created_and_used() -> None:
    window = Inflights(NO_LIMIT)
    window.add(1, 1)
    assert window.entries() == [(1, 1)]


def test_inflight_messages_keep_their_order_when_a_wrapped_ring_buffer_grows() -> None:
    window = filled(16, 1, 2, 3, 4)
    window.free_le(2)
    for index in (5, 6, 7, 8, 9):
        window.add(index, index * 10)
    assert window.entries() == [(index, index * 10) for index in (3, 4, 5, 6, 7, 8, 9)]


def test_reset_empties_the_window() -> None:
    window = filled(2, 1, 2)
    window.reset()
    assert window.entries() == []
    assert window.size_bytes() == 0
    window.add(7, 1)
    assert window.entries() == [(7, 1)]


def test_clone_is_equal_and_independent() -> None:
    window = filled(3, 1, 2)
    twin = window.clone()
    assert twin == window
    twin.free_le(1)
    twin.add(3, 30)
    twin.add(4, 40)
    assert window == filled(3, 1, 2)
    assert twin == filled(3, 2, 3, 4)


def test_windows_are_equal_only_with_the_same_messages_and_limits() -> None:
    wrapped = filled(4, 1, 2, 3)
    wrapped.free_le(1)
    assert wrapped == filled(4, 2, 3)
    assert wrapped != filled(5, 2, 3)
    assert wrapped != filled(4, 2, 3, 4)
    assert wrapped != Inflights(4, 1000, [(2, 20), (3, 30)])
    assert wrapped != [(2, 20), (3, 30)]
    with pytest.raises(TypeError):
        hash(wrapped)


def test_window_has_a_full_repr_and_survives_pickle_and_deepcopy() -> None:
    window = Inflights(4, 100, [(2, 20), (3, 30)])
    assert repr(window) == "Inflights(4, 100, [(2, 20), (3, 30)])"
    assert pickle.loads(pickle.dumps(window)) == window
    assert copy.deepcopy(window) == window


class InflightsMachine(RuleBasedStateMachine):
    """Any sequence of calls leaves the window and a list with the same contents."""

    @initialize(capacity=st.integers(1, 9), max_bytes=st.sampled_from([5, 20, NO_LIMIT]))
    def begin(self, capacity: int, max_bytes: int) -> None:
        self.capacity = capacity
        self.max_bytes = max_bytes
        self.window = Inflights(capacity, max_bytes)
        self.model: list[tuple[int, int]] = []
        self.last = 0

    def model_is_full(self) -> bool:
        return len(self.model) == self.capacity or sum(size for _, size in self.model) >= self.max_bytes

    @precondition(lambda self: not self.model_is_full())
    @rule(step=st.integers(1, 3), size=st.integers(0, 9))
    def add(self, step: int, size: int) -> None:
        self.last += step
        self.window.add(self.last, size)
        self.model.append((self.last, size))

    @precondition(lambda self: self.model_is_full())
    @rule()
    def add_too_much(self) -> None:
        with pytest.raises(InvariantError):
            self.window.add(self.last + 1, 1)

    @rule(back=st.integers(-1, 9))
    def free(self, back: int) -> None:
        index = max(self.last - back, 0)
        self.window.free_le(index)
        self.model = [held for held in self.model if held[0] > index]

    @rule()
    def reset(self) -> None:
        self.window.reset()
        self.model = []

    @rule()
    def continue_with_a_clone(self) -> None:
        original = self.window
        self.window = original.clone()
        original.reset()

    @invariant()
    def same_as_the_list(self) -> None:
        assert self.window.entries() == self.model
        assert self.window.count() == len(self.model)
        assert self.window.size_bytes() == sum(size for _, size in self.model)
        assert self.window.is_full() is self.model_is_full()


TestInflightsMachine = InflightsMachine.TestCase


def test_extending_the_newest_message_raises_on_an_empty_window() -> None:
    window = Inflights(4)
    assert (window.newest_index(), window.newest_bytes()) == (0, 0)
    with pytest.raises(InvariantError, match="is not in the window"):
        window.extend_newest(5, 1)
    window.add(4, 10)
    window.extend_newest(5, 1)
    assert (window.newest_index(), window.newest_bytes()) == (5, 11)
