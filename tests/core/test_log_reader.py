"""The adapter that reads a user's Storage and validates its results."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from pyraft import (
    CompactedError,
    Config,
    MemoryStorage,
    RawNode,
    SnapshotUnavailableError,
    StorageError,
    UnavailableError,
)
from pyraft.core.log_reader import UNKNOWN, LogReader, StorageAdapter, reader_of
from pyraft.core.types import MAX_INTEGER, NO_LIMIT
from raftpb.enums import ENTRY_NORMAL, MSG_APP_RESP
from raftpb.message import ConfState, Entry, HardState, Message, Snapshot, SnapshotMetadata


def run(first: int, *terms: int) -> list[Entry]:
    return [Entry(ENTRY_NORMAL, term, index) for index, term in enumerate(terms, first)]


class Scripted:
    """A Storage that gives, or raises, whatever it was told to."""

    def __init__(self, answer: object) -> None:
        self.answer = answer

    def _give(self, *_: object) -> object:
        if isinstance(self.answer, BaseException):
            raise self.answer
        return self.answer

    initial_state = entries = term = first_index = last_index = snapshot = _give


def adapter(answer: object) -> StorageAdapter:
    return StorageAdapter(Scripted(answer))  # type: ignore[arg-type]


ASKED: dict[str, Callable[[LogReader], object]] = {
    "initial_state": lambda source: source.initial_state(),
    "first_index": lambda source: source.first_index(),
    "last_index": lambda source: source.last_index(),
    "term": lambda source: source.term_or_unknown(7),
    "entries": lambda source: source.entries_or_none(3, 6, NO_LIMIT),
    "snapshot": lambda source: source.snapshot_or_none(),
}


@pytest.mark.parametrize(
    ("question", "answer", "expected"),
    [
        pytest.param("initial_state", (HardState(1), ConfState((1,))), (HardState(1), ConfState((1,))), id="state"),
        pytest.param("first_index", 1, 1, id="an index"),
        pytest.param("last_index", 0, 0, id="the lowest index"),
        pytest.param("last_index", MAX_INTEGER, MAX_INTEGER, id="the highest index"),
        pytest.param("term", 4, 4, id="a term"),
        pytest.param("term", CompactedError(), UNKNOWN, id="the term is gone"),
        pytest.param("term", UnavailableError(), UNKNOWN, id="the term is not there yet"),
        pytest.param("entries", run(3, 1, 1, 1), run(3, 1, 1, 1), id="all entries"),
        pytest.param("entries", run(3, 1), run(3, 1), id="some entries"),
        pytest.param("entries", CompactedError(), None, id="the entries are gone"),
        pytest.param("snapshot", Snapshot(b"x"), Snapshot(b"x"), id="a snapshot"),
        pytest.param("snapshot", SnapshotUnavailableError(), None, id="the snapshot is being made"),
    ],
)
def test_storage_adapter_passes_valid_results_through_and_maps_missing_data_errors_to_none_or_unknown(
    question: str, answer: object, expected: object
) -> None:
    assert ASKED[question](adapter(answer)) == expected


@pytest.mark.parametrize(
    ("question", "answer", "text"),
    [
        pytest.param(
            "initial_state", (None, ConfState()), r"^Storage.initial_state\(\) gave \(None, ConfState", id="no state"
        ),
        pytest.param("initial_state", (HardState(), None), "expected a HardState and a ConfState", id="no members"),
        pytest.param(
            "first_index", None, r"^Storage.first_index\(\) gave None; expected an integer", id="no first index"
        ),
        pytest.param("first_index", -1, r"first_index\(\) gave -1", id="an index below 0"),
        pytest.param("last_index", 2**63, r"last_index\(\) gave 9223372036854775808", id="an index too large"),
        pytest.param("last_index", 1.0, r"last_index\(\) gave 1.0", id="an index that is a float"),
        pytest.param("term", -1, r"term\(7\) gave -1", id="a term below 0"),
        pytest.param("term", "4", r"term\(7\) gave '4'", id="a term that is text"),
        pytest.param("entries", [], r"^Storage.entries\(3, 6, \d+\) did not give", id="no entries"),
        pytest.param("entries", run(2, 1, 1), "entries from 3 on", id="entries from before"),
        pytest.param("entries", run(4, 1, 1), "entries from 3 on", id="entries from after"),
        pytest.param("entries", run(3, 1, 1, 1, 1), "entries from 3 on", id="too many entries"),
        pytest.param("entries", [*run(3, 1), *run(5, 1)], "entries from 3 on", id="entries with a gap"),
        pytest.param("snapshot", None, r"^Storage.snapshot\(\) gave None; expected a Snapshot", id="no snapshot"),
        pytest.param("initial_state", HardState(), r"gave HardState\(", id="half of the state"),
        pytest.param("entries", None, r"gave None; expected a list of entries", id="no list"),
        pytest.param(
            "entries", [*run(3, 1), None], r"gave None in its list; expected Entry", id="a list of other things"
        ),
    ],
)
def test_invalid_storage_result_raises_storage_error(question: str, answer: object, text: str) -> None:
    # The error text must be the same in the compiled and the interpreted build.
    with pytest.raises(StorageError, match=text):
        ASKED[question](adapter(answer))


@pytest.mark.parametrize("question", ASKED)
@pytest.mark.parametrize("error", [OSError("disk"), StorageError("own"), KeyError("bug")], ids=repr)
def test_unexpected_storage_exception_propagates_unchanged(question: str, error: Exception) -> None:
    with pytest.raises(type(error)) as raised:
        ASKED[question](adapter(error))
    assert raised.value is error


@pytest.mark.parametrize("answer", [None, b"state"])
def test_leader_raises_storage_error_if_the_stored_snapshot_has_the_wrong_type(answer: object) -> None:
    memory = MemoryStorage()
    memory.apply_snapshot(Snapshot(b"state", SnapshotMetadata(ConfState((1,), (2,)), 5, 1)))
    memory.set_hard_state(HardState(1, 0, 5))
    storage = SimpleNamespace(**{name: getattr(memory, name) for name in ASKED})
    node = RawNode(Config(id=1, storage=storage))
    node.campaign()
    while node.has_ready():
        ready = node.ready()
        memory.append(ready.entries)
        if ready.hard_state is not None:
            memory.set_hard_state(ready.hard_state)
        node.advance()
    storage.snapshot = lambda: answer
    with pytest.raises(StorageError, match="expected a Snapshot"):
        node.step(Message(MSG_APP_RESP, 1, 2, 2, index=5, reject=True))


def test_unavailable_error_from_storage_entries_propagates_to_the_caller() -> None:
    with pytest.raises(UnavailableError):
        ASKED["entries"](adapter(UnavailableError()))


@pytest.mark.parametrize("question", ASKED)
def test_base_log_reader_methods_raise_not_implemented_error(question: str) -> None:
    with pytest.raises(NotImplementedError):
        ASKED[question](LogReader())


def test_memory_storage_is_read_without_an_adapter() -> None:
    memory = MemoryStorage()
    assert reader_of(memory) is memory
    assert isinstance(reader_of(Scripted(0)), StorageAdapter)  # type: ignore[arg-type]


def test_only_a_snapshot_to_send_is_read_without_waiting() -> None:
    class Impatient(Scripted):
        def _snapshot_without_waiting(self) -> Snapshot:
            raise SnapshotUnavailableError

    reader = StorageAdapter(Impatient(Snapshot(b"state")))  # type: ignore[arg-type]
    assert (reader.snapshot_to_send(), reader.snapshot_or_none()) == (None, Snapshot(b"state"))


@pytest.mark.parametrize(
    "answer", [None, [HardState(), ConfState()], (HardState(), None), (HardState(), ConfState(), 0)]
)
def test_an_initial_state_must_be_exactly_a_pair_of_hard_state_and_members(answer: object) -> None:
    with pytest.raises(StorageError):
        adapter(answer).initial_state()


@pytest.mark.parametrize("indexes", [(), (2, 4), (3, 5), (3, 4, 5)])
def test_entries_must_begin_at_the_requested_index_and_stay_in_the_range(indexes: tuple[int, ...]) -> None:
    with pytest.raises(StorageError):
        adapter([Entry(index=index) for index in indexes]).entries_or_none(3, 5, NO_LIMIT)
