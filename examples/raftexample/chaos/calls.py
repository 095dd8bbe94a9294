"""The calls that rivals make on a contested key, and the model that says which of their results are possible.

A transaction also writes a twin beside the key, so that a deletion of their prefix finds none, one or two keys.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, NamedTuple

_UNKNOWN: Final = -1
"""Placeholder for the revision of a write whose reply was lost."""


class State(NamedTuple):
    """A key's value and the revision that wrote it; None and 0 if the key is absent."""

    value: bytes | None = None
    revision: int = 0


@dataclass(frozen=True, slots=True)
class Read:
    """A read of one key. Its result is a `State`."""

    key: str


@dataclass(frozen=True, slots=True)
class Write:
    """A write of `value` (None deletes), conditional on the key's revision unless `expected` is None.

    Its result is the store's new revision, or the key's negated revision if the condition failed.
    """

    key: str
    value: bytes | None
    expected: int | None


class Step(Enum):
    """What a branch does if it writes no value."""

    KEEP = "changes nothing"
    CLEAR = "deletes the prefix"


@dataclass(frozen=True, slots=True)
class Transaction:
    """Runs `then` if the key is at revision `expected`, or else `otherwise`, between two reads of the key.

    Its result is an `Outcome`.
    """

    key: str
    expected: int
    then: bytes | Step
    otherwise: bytes | Step

    def branch(self, has_succeeded: bool) -> bytes | Step:
        """Return what runs if the condition has held, or if it has not."""
        return self.then if has_succeeded else self.otherwise

    def document(self) -> dict[str, object]:
        """Return the request."""
        condition = {"key": self.key, "revision": self.expected}
        return {"if": [condition], "do": self._operations(self.then), "else": self._operations(self.otherwise)}

    def _operations(self, branch: bytes | Step) -> list[dict[str, str]]:
        if isinstance(branch, bytes):
            writes = [{"put": key, "value": branch.decode()} for key in (self.key, f"{self.key}twin")]
        else:
            writes = [{"delete_prefix": self.key}] if branch is Step.CLEAR else []
        return [{"get": self.key}, *writes, {"get": self.key}]


class Outcome(NamedTuple):
    """The answer to a transaction: its two reads, the keys that it has `deleted` by prefix, the store's revision."""

    has_succeeded: bool
    before: State
    deleted: int
    after: State
    revision: int

    @staticmethod
    def of(answer: dict[str, Any]) -> Outcome:
        """Return the outcome in the JSON of an answer."""
        first, *between, last = answer["results"]
        before, after = (
            State(one["value"].encode() if "value" in one else None, one["revision"]) for one in (first, last)
        )
        return Outcome(answer["succeeded"], before, sum(one["deleted"] for one in between), after, answer["revision"])


Call = Read | Write | Transaction
Result = State | int | Outcome
_Pair = tuple[State, bool]
"""The state of a key, and whether its twin exists."""


class Revisions:
    """The model of one key of the store (`rafttest.linearizability.Model`).

    Its state is a set of possibilities, because lost replies can leave it open which branch a transaction has taken.
    """

    def init(self) -> frozenset[_Pair]:
        """Return the state of a key that was never written."""
        return frozenset([(State(), False)])

    def key(self, call: Call) -> str:
        """Return the key that `call` operates on."""
        return call.key

    def step(
        self, state: frozenset[_Pair], call: Call, result: Result | None, is_open: bool
    ) -> tuple[bool, frozenset[_Pair]]:
        """Return whether `result` is possible in `state`, and the next state."""
        steps = (step for pair in state for step in _steps(pair, call, result, is_open))
        after = frozenset(pair for is_possible, pair in steps if is_possible)
        return bool(after), after


def _steps(pair: _Pair, call: Call, result: Result | None, is_open: bool) -> list[tuple[bool, _Pair]]:
    if isinstance(call, Transaction):
        return [_assume(pair, call, held) for held in (True, False)] if is_open else [_transact(pair, call, result)]
    state, has_twin = pair
    is_possible, after = _read(state, result) if isinstance(call, Read) else _write(state, call, result, is_open)
    return [(is_possible, (after, has_twin))]


def _read(state: State, result: Result | None) -> tuple[bool, State]:
    if not isinstance(result, State) or result.value != state.value:
        return False, state
    return state.revision in (result.revision, _UNKNOWN), result


def _write(state: State, call: Write, result: Result | None, is_open: bool) -> tuple[bool, State]:
    if is_open:
        is_held = call.expected is None or state.revision in (call.expected, _UNKNOWN)
        return is_held, State(call.value, _UNKNOWN if call.value is not None else 0)
    if not isinstance(result, int):
        return False, state
    if result <= 0:  # the condition failed; the key was at revision -result
        is_right = -result != call.expected and state.revision in (-result, _UNKNOWN)
        return is_right and (result < 0) == (state.value is not None), State(state.value, -result)
    if call.expected is not None and state.revision not in (call.expected, _UNKNOWN):
        return False, state
    return result > state.revision, State(call.value, result if call.value is not None else 0)


def _transact(state: _Pair, call: Transaction, result: Result | None) -> tuple[bool, _Pair]:
    if not isinstance(result, Outcome):
        return False, state
    is_read, before = _read(state[0], result.before)
    branch = call.branch(before.revision == call.expected)
    after = _after((before, state[1]), branch, result.revision)
    deleted = (before.value is not None) + state[1] if branch is Step.CLEAR else 0
    has_changed = isinstance(branch, bytes) or deleted > 0
    is_right = result == Outcome(before.revision == call.expected, before, deleted, after[0], result.revision)
    return is_read and is_right and result.revision >= before.revision + has_changed, after


def _assume(state: _Pair, call: Transaction, has_succeeded: bool) -> tuple[bool, _Pair]:
    """Run one branch of a transaction that got no answer."""
    is_undecided = state[0].revision == _UNKNOWN and call.expected != 0
    is_possible = is_undecided or has_succeeded == (state[0].revision == call.expected)
    return is_possible, _after(state, call.branch(has_succeeded), _UNKNOWN)


def _after(state: _Pair, branch: bytes | Step, revision: int) -> _Pair:
    if isinstance(branch, bytes):
        return State(branch, revision), True
    return state if branch is Step.KEEP else (State(), False)
