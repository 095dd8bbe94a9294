"""Clients that concurrently read, write, compare-and-set, delete and run transactions on the same few keys.

Their requests and replies form a history for the linearizability checker. The history includes revisions, so it exposes
a write that was applied twice or despite a refusal. Keys are replaced after at most OPERATIONS_A_KEY operations,
because short histories are quick to check.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from rafttest.linearizability import Operation, Verdict, check

from ..client import BadRequestError, Client, ConditionFailedError, Found, RefusedError, UnknownOutcomeError
from ..cluster import Cluster
from .background import Background
from .calls import Call, Outcome, Read, Result, Revisions, State, Step, Transaction, Write

OPERATIONS_A_KEY: Final = 120
KEYS: Final = 2
"""Number of keys contended at a time."""
COUNTED: Final = ("transactions", "else branches", "deletions of a prefix", "calls through Cluster")

_PAUSE_SECONDS: Final = 0.02
_CLUSTER_SECONDS: Final = 1.0
"""How long a client keeps one `Cluster`, whose endpoints grow stale as nodes move and leave."""
_ABSENT: Final = State()


@dataclass
class Contest:
    """A contended key and its history. `busy` counts the operations in flight."""

    key: str
    history: list[Operation[Call, Result]] = field(default_factory=list)
    begun: int = 0
    busy: int = 0
    last: State = _ABSENT
    """The last state that any client saw."""


class Rivals(Background):
    """Clients that contend for keys.

    Each sticks to one of `nodes` while that list is unchanged, or goes through a `Cluster` from `connect`.
    """

    def __init__(
        self, client: Client, nodes: Callable[[], list[int]], connect: Callable[[], Cluster], rng: random.Random
    ) -> None:
        super().__init__()
        self.operations = 0
        self.counts = Counter(dict.fromkeys(COUNTED, 0))
        self.contests: list[Contest] = []
        self._client = client
        self._nodes = nodes
        self._connect = connect
        self._rng = rng
        self._is_ending = False
        self._checked = 0
        self._values = 0

    def begin(self, clients: int, clusters: int) -> None:
        """Start `clients` that ask one node each, and `clusters` that fail over. The store must be new."""
        self._tasks = [asyncio.create_task(self._work(number)) for number in range(clients)]
        self._tasks += [asyncio.create_task(self._work_by_cluster()) for _ in range(clusters)]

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
                state = _state(await self._client.find(node, contest.key, max_age=float("inf")))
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
            nodes = self._nodes()
            await self._contend(partial(self._ask, nodes[number % len(nodes)]))

    async def _work_by_cluster(self) -> None:
        while not self._is_ending:
            async with self._connect() as store:
                until = time.monotonic() + _CLUSTER_SECONDS
                while not self._is_ending and time.monotonic() < until:
                    await self._contend(partial(self._ask_cluster, store))

    async def _contend(self, ask: Callable[[Call], Awaitable[Result]]) -> None:
        contest = self._choose()
        contest.begun += 1
        contest.busy += 1
        try:
            await self._operate(contest, ask)
        finally:
            contest.busy -= 1

    def _choose(self) -> Contest:
        """Pick a key that is still contended, replacing used-up keys."""
        current = [contest for contest in self.contests[-KEYS:] if contest.begun < OPERATIONS_A_KEY]
        while len(current) < KEYS:
            current.append(Contest(f"rival-{len(self.contests) + 1}/"))
            self.contests.append(current[-1])
        return self._rng.choice(current)

    async def _operate(self, contest: Contest, ask: Callable[[Call], Awaitable[Result]]) -> None:
        """Run one operation and record its result in the history."""
        call = self._random_call(contest)
        began = time.monotonic()
        try:
            result = await ask(call)
        except ConditionFailedError as error:
            result = -error.revision
        except BadRequestError:  # a bug, which no fault explains
            raise
        except RefusedError:  # must never take effect; if it does, the checker sees a value that nobody wrote
            await asyncio.sleep(_PAUSE_SECONDS)
            return
        except UnknownOutcomeError:
            if not isinstance(call, Read):
                contest.history.append(Operation(call, None, began))
            await asyncio.sleep(_PAUSE_SECONDS)
            return
        contest.history.append(Operation(call, result, began, time.monotonic()))
        self.operations += 1
        if isinstance(result, State):
            contest.last = result
        elif isinstance(result, Outcome):
            contest.last = result.after
            self.counts["transactions"] += 1
            self.counts["else branches"] += not result.has_succeeded
            self.counts["deletions of a prefix"] += result.deleted > 0
        elif isinstance(call, Write) and result > 0:
            contest.last = State(call.value, result if call.value is not None else 0)

    def _random_call(self, contest: Contest) -> Call:
        kind = self._rng.choices(["read", "put", "cas", "delete", "transaction"], [35, 15, 17, 8, 25])[0]
        if kind == "read":
            return Read(contest.key)
        if kind == "transaction":
            return Transaction(contest.key, contest.last.revision, self._random_branch(), self._random_branch())
        value = None if kind == "delete" else self._new_value()
        return Write(contest.key, value, contest.last.revision if kind == "cas" else None)

    def _random_branch(self) -> bytes | Step:
        return self._new_value() if self._rng.random() < 0.5 else self._rng.choice(list(Step))

    def _new_value(self) -> bytes:
        self._values += 1
        return b"%d" % self._values

    async def _ask(self, node: int, call: Call) -> Result:
        if isinstance(call, Read):
            return _state(await self._client.find(node, call.key))
        if isinstance(call, Transaction):
            return Outcome.of(await self._client.run(node, call.document()))
        if call.value is None:
            return await self._client.delete(node, call.key, revision=call.expected)
        return await self._client.put(node, call.key, call.value, revision=call.expected)

    async def _ask_cluster(self, store: Cluster, call: Call) -> Result:
        result: Result
        if isinstance(call, Read):
            result = _state(await store.get(call.key))
        elif isinstance(call, Transaction):
            result = Outcome.of(await store.transact(call.document()))
        elif call.value is None:
            result = await store.delete(call.key, revision=call.expected)
        else:
            result = await store.put(call.key, call.value, revision=call.expected)
        self.counts["calls through Cluster"] += 1
        return result


def _state(found: Found | None) -> State:
    return State(found.value, found.revision) if found is not None else State()


def check_contest(contest: Contest) -> str:
    """Return why a history is not linearizable, empty if it is."""
    finding = check(Revisions(), contest.history)
    if finding.verdict is Verdict.LEGAL:
        return ""
    lines = "\n".join(f"    {one}" for one in (*finding.done[-10:], "then one of these:", *finding.stuck))
    return f"the history of /{contest.key} is {finding.verdict.value}, {len(contest.history)} operations:\n{lines}"
