"""Clients that concurrently read, write, compare-and-set and delete the same few keys.

Their requests and replies form a history for the linearizability checker. The history includes revisions, so it exposes
a write that was applied twice or despite a refusal. Keys are replaced after at most OPERATIONS_A_KEY operations,
because short histories are quick to check.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from rafttest.linearizability import Operation, Verdict, check

from ..background import Background
from ..client import (
    Client,
    ConditionFailedError,
    RefusedError,
    UnknownOutcomeError,
)

OPERATIONS_A_KEY: Final = 120
KEYS: Final = 2
"""Number of keys contended at a time."""

_PAUSE_SECONDS: Final = 0.02
_UNKNOWN: Final = -1
"""Placeholder for the revision of a write whose reply was lost."""


class State(NamedTuple):
    """A key's value and the revision that wrote it; None and 0 if the key is absent."""

    value: bytes | None = None
    revision: int = 0


_ABSENT: Final = State()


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


class Revisions:
    """The model of one key of the store (`rafttest.linearizability.Model`)."""

    def init(self) -> State:
        """Return the state of a key that was never written."""
        return State()

    def key(self, call: Read | Write) -> str:
        """Return the key that `call` operates on."""
        return call.key

    def step(self, state: State, call: Read | Write, result: State | int | None, is_open: bool) -> tuple[bool, State]:
        """Return whether `result` is possible in `state`, and the next state."""
        if isinstance(call, Read):
            if not isinstance(result, State) or result.value != state.value:
                return False, state
            return state.revision in (result.revision, _UNKNOWN), result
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


@dataclass
class Contest:
    """A contended key and its history. `busy` counts the operations in flight."""

    key: str
    history: list[Operation[Read | Write, State | int]] = field(default_factory=list)
    begun: int = 0
    busy: int = 0
    last: State = _ABSENT
    """The last state that any client saw."""


class Rivals(Background):
    """Clients that contend for keys. Each sticks to one of `nodes` while that list is unchanged."""

    def __init__(self, client: Client, nodes: Callable[[], list[int]], rng: random.Random) -> None:
        super().__init__()
        self.operations = 0
        self.contests: list[Contest] = []
        self._client = client
        self._nodes = nodes
        self._rng = rng
        self._is_ending = False
        self._checked = 0
        self._values = 0

    def begin(self, clients: int) -> None:
        """Start `clients` concurrent clients. The store must be new."""
        self._tasks = [asyncio.create_task(self._work(number)) for number in range(clients)]

    def check(self) -> str:
        """Check the next complete history; return the violation, or "" if there is none.

        Re-raises any unexpected error that a client hit.
        """
        for task in self._tasks:
            if task.done():
                task.result()
        if self._checked + KEYS < len(self.contests) and not self.contests[self._checked].busy:
            self._checked += 1
            return check_contest(self.contests[self._checked - 1])
        return ""

    async def end(self, nodes: list[int]) -> str:
        """Add each node's final value to every history and check them all; return the violation, or "".

        Call this only once the nodes have converged and all writes have stopped.
        """
        for contest in self.contests:
            for node in nodes:
                began = time.monotonic()
                found = await self._client.find(node, contest.key, max_age=float("inf"))
                state = State(found.value, found.revision) if found is not None else State()
                contest.history.append(Operation(Read(contest.key), state, began, time.monotonic()))
            if wrong := check_contest(contest):
                return wrong
        return ""

    async def stop(self) -> None:
        """Stop the clients after their current operations."""
        self._is_ending = True
        await asyncio.gather(*self._tasks)

    async def _work(self, number: int) -> None:
        while not self._is_ending:
            contest = self._choose()
            contest.begun += 1
            contest.busy += 1
            try:
                await self._operate(contest, number)
            finally:
                contest.busy -= 1

    def _choose(self) -> Contest:
        """Pick a key that is still contended, replacing used-up keys."""
        current = [contest for contest in self.contests[-KEYS:] if contest.begun < OPERATIONS_A_KEY]
        while len(current) < KEYS:
            current.append(Contest(f"rival-{len(self.contests) + 1}"))
            self.contests.append(current[-1])
        return self._rng.choice(current)

    async def _operate(self, contest: Contest, number: int) -> None:
        """Run one operation and record its result in the history."""
        nodes = self._nodes()
        node = nodes[number % len(nodes)]
        call = self._random_call(contest)
        began = time.monotonic()
        try:
            result = await self._ask(node, call)
        except ConditionFailedError as error:
            result = -error.revision
        except RefusedError:  # must never take effect; if it does, the checker sees a value that nobody wrote
            await asyncio.sleep(_PAUSE_SECONDS)
            return
        except UnknownOutcomeError:
            if isinstance(call, Write):
                contest.history.append(Operation(call, None, began))
            await asyncio.sleep(_PAUSE_SECONDS)
            return
        contest.history.append(Operation(call, result, began, time.monotonic()))
        self.operations += 1
        if isinstance(result, State):
            contest.last = result
        elif isinstance(call, Write) and result > 0:
            contest.last = State(call.value, result if call.value is not None else 0)

    def _random_call(self, contest: Contest) -> Read | Write:
        kind = self._rng.choices(["read", "put", "cas", "delete"], [45, 20, 25, 10])[0]
        if kind == "read":
            return Read(contest.key)
        self._values += 1
        value = None if kind == "delete" else b"%d" % self._values
        return Write(contest.key, value, contest.last.revision if kind == "cas" else None)

    async def _ask(self, node: int, call: Read | Write) -> State | int:
        if isinstance(call, Read):
            found = await self._client.find(node, call.key)
            return State(found.value, found.revision) if found is not None else State()
        if call.value is None:
            return await self._client.delete(node, call.key, revision=call.expected)
        return await self._client.put(node, call.key, call.value, revision=call.expected)


def check_contest(contest: Contest) -> str:
    """Return why a history is not linearizable, empty if it is."""
    finding = check(Revisions(), contest.history)
    if finding.verdict is Verdict.LEGAL:
        return ""
    lines = "\n".join(f"    {one}" for one in (*finding.done[-10:], "then one of these:", *finding.stuck))
    return f"the history of /{contest.key} is {finding.verdict.value}, {len(contest.history)} operations:\n{lines}"
