"""Rivals: clients that read, write, compare and set, and delete the same few keys at the same time.

All that they ask and all that they are answered is a history, which the linearizability checker judges: could it have
happened one operation at a time? Revisions are part of it, so a write that a node has refused, or that was done twice,
shows. After some operations a key is left alone and others take its place: short histories are judged quickly.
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
"""So many keys are fought over at a time."""

_PAUSE_SECONDS: Final = 0.02
_UNKNOWN: Final = -1
"""A revision that nobody has seen yet: that of a write whose answer is lost."""


class State(NamedTuple):
    """A key: its value, None if it is absent, and the revision at which that was written, 0 if it is absent."""

    value: bytes | None = None
    revision: int = 0


_ABSENT: Final = State()


@dataclass(frozen=True, slots=True)
class Read:
    """Read a key; answered by its State."""

    key: str


@dataclass(frozen=True, slots=True)
class Write:
    """Write a value, or delete the key if it is None, if the key is at revision `expected`; None: in any case. Answered
    by the revision of the store afterwards, or by the key's as a negative number if the condition did not hold.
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
        """Return the key of either."""
        return call.key

    def step(self, state: State, call: Read | Write, result: State | int | None, is_open: bool) -> tuple[bool, State]:
        """Return whether `result` may be the answer in `state`, and the state after it."""
        if isinstance(call, Read):
            if not isinstance(result, State) or result.value != state.value:
                return False, state
            return state.revision in (result.revision, _UNKNOWN), result
        if is_open:
            is_held = call.expected is None or state.revision in (call.expected, _UNKNOWN)
            return is_held, State(call.value, _UNKNOWN if call.value is not None else 0)
        if not isinstance(result, int):
            return False, state
        if result <= 0:  # the condition did not hold, because the key was at this revision
            is_right = -result != call.expected and state.revision in (-result, _UNKNOWN)
            return is_right and (result < 0) == (state.value is not None), State(state.value, -result)
        if call.expected is not None and state.revision not in (call.expected, _UNKNOWN):
            return False, state
        return result > state.revision, State(call.value, result if call.value is not None else 0)


@dataclass
class Contest:
    """A key that is fought over, and its history. `busy`: operations that have no end yet."""

    key: str
    history: list[Operation[Read | Write, State | int]] = field(default_factory=list)
    begun: int = 0
    busy: int = 0
    last: State = _ABSENT
    """The state that was seen last, by anybody."""


class Rivals(Background):
    """Clients at work on a cluster, each at one of `nodes`, as long as that list is the same."""

    def __init__(self, client: Client, nodes: Callable[[], list[int]], rng: random.Random) -> None:
        super().__init__()
        self.operations = 0
        self.contests: list[Contest] = []
        self._client = client
        self._nodes = nodes
        self._rng = rng
        self._is_ending = False
        self._judged = 0
        self._values = 0

    def begin(self, clients: int) -> None:
        """Set to work. The store has to be new."""
        self._tasks = [asyncio.create_task(self._work(number)) for number in range(clients)]

    def check(self) -> str:
        """Return what is wrong with the next history that is complete, empty if nothing is. Raises what a client met
        that no node may answer.
        """
        for task in self._tasks:
            if task.done():
                task.result()
        if self._judged + KEYS < len(self.contests) and not self.contests[self._judged].busy:
            self._judged += 1
            return judge(self.contests[self._judged - 1])
        return ""

    async def end(self, nodes: list[int]) -> str:
        """Finish what has been begun, and judge all histories with what each node has in the end; return what is wrong,
        empty if nothing is. To be called when the nodes are equal, and nobody else writes any more.
        """
        for contest in self.contests:
            for node in nodes:
                began = time.monotonic()
                found = await self._client.find(node, contest.key, max_age=float("inf"))
                state = State(found.value, found.revision) if found is not None else State()
                contest.history.append(Operation(Read(contest.key), state, began, time.monotonic()))
            if wrong := judge(contest):
                return wrong
        return ""

    async def stop(self) -> None:
        """Finish what has been begun."""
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
        """Return a key that is still fought over."""
        current = [contest for contest in self.contests[-KEYS:] if contest.begun < OPERATIONS_A_KEY]
        while len(current) < KEYS:
            current.append(Contest(f"rival-{len(self.contests) + 1}"))
            self.contests.append(current[-1])
        return self._rng.choice(current)

    async def _operate(self, contest: Contest, number: int) -> None:
        """Do one operation, and write down what came of it."""
        nodes = self._nodes()
        node = nodes[number % len(nodes)]
        call = self._draw(contest)
        began = time.monotonic()
        try:
            result = await self._ask(node, call)
        except ConditionFailedError as error:
            result = -error.revision
        except RefusedError:  # has changed nothing and never will: if it does, a value appears that nobody wrote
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

    def _draw(self, contest: Contest) -> Read | Write:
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


def judge(contest: Contest) -> str:
    """Return why a history is not linearizable, empty if it is."""
    finding = check(Revisions(), contest.history)
    if finding.verdict is Verdict.LEGAL:
        return ""
    lines = "\n".join(f"    {one}" for one in (*finding.done[-10:], "then one of these:", *finding.stuck))
    return f"the history of /{contest.key} is {finding.verdict.value}, {len(contest.history)} operations:\n{lines}"
