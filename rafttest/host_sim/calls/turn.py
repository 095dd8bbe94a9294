"""Runs the API calls of one test action, cancels them at random points, and checks how each one ends."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Final, TypeVar

from pyraft.host import Group, NotServedError, RemovedError
from raftpb.errors import reduce_error
from rafttest.host_sim.calls.choices import Choices
from rafttest.host_sim.calls.site import Site, SiteEndedError
from rafttest.host_sim.calls.world import OWN_TASK, World
from rafttest.host_sim.checker.watched_machine import numbered

T = TypeVar("T")
Errors = tuple[type[Exception], ...]

NOT_SERVED: Final[Errors] = (NotServedError, RemovedError)
_SLACK_STEPS: Final = 20
"""Number of steps in which the grace period is awaited, because a paused process finds all its timers due at once."""


class CallFailedError(Exception):
    """A call ended without a result, in a permitted way. `error` is None if it was cancelled or interrupted."""

    def __init__(self, error: BaseException | None = None) -> None:
        super().__init__(repr(error))
        self.error = error
        self.may_still_happen = error is None or getattr(error, "may_still_happen", False)

    __reduce__ = reduce_error


class Turn:
    """One execution of a test action (row) on a site and the group `name`. `label` names the row in reports."""

    def __init__(self, world: World, choose: Choices, label: str, site: Site, name: str) -> None:
        self.world = world
        self.choose = choose
        self.label = label
        self.site = site
        self.name = name
        self.facts = world.groups[name]
        self.history = world.history(name)

    @property
    def group(self) -> Group:
        """The site's latest `Group` object, which may be closed. Raises CallFailedError if the site never opened it."""
        if self.name not in self.site.handles:
            raise CallFailedError(NotServedError("the group was never open here", may_still_happen=False))
        return self.site.handles[self.name]

    @property
    def request_seconds(self) -> float:
        """The site's timeout for a request or read, plus two ticks because timeouts are only detected on a tick."""
        return self.site.settings.group.request_seconds + 2 * self.site.settings.tick_seconds

    def at(self, site: Site) -> Turn:
        """Return a copy of this turn that targets another site."""
        return Turn(self.world, self.choose, self.label, site, self.name)

    def report(self, invariant: str, what: str) -> None:
        self.world.report(invariant, f"{self.label} in group {self.name} on node {self.site.id}: {what}")

    async def call(self, work: Callable[[], Awaitable[T]], raises: Errors = (), seconds: float | None = None) -> T:
        """Run `work` under `watch`, inside the site's process. Raises CallFailedError."""
        try:
            return await self.site.run(lambda: self.watch(work, raises, seconds))
        except SiteEndedError:
            raise CallFailedError from None

    async def do(self, work: Callable[[], T], raises: Errors = ()) -> T:
        """Run the synchronous `work` in the site's process, checking its errors."""

        async def at_once() -> T:
            try:
                return work()
            except Exception as error:
                raise self.check_error(error, raises) from None

        try:
            return await self.site.run(at_once)
        except SiteEndedError:
            raise CallFailedError from None

    async def watch(self, work: Callable[[], Awaitable[T]], raises: Errors = (), seconds: float | None = None) -> T:
        """Await `work`, possibly cancelling it at a random point, and return its result. Raises CallFailedError.

        Report a violation unless the call ends within `seconds`, its own timeout, and raises only errors in `raises`.
        """

        async def begin() -> T:
            return await work()

        longest = self.world.longest_seconds
        task = asyncio.get_running_loop().create_task(begin(), name=OWN_TASK)
        is_cancelled = False
        if seconds is not None and seconds > longest:  # Do not wait out a huge timeout, such as a year.
            is_cancelled = await self._cancel(task, 3.0)
        elif self.choose.chance(self.world.cancel_share):
            is_cancelled = await self._cancel(task, self.choose.pick((0.0, 0.0, 0.001, 0.005, 0.03, 0.2)))
        limit = longest if seconds is None or is_cancelled else seconds
        for timeout in (limit, *[self.world.slack_seconds / _SLACK_STEPS] * _SLACK_STEPS):
            if not task.done():
                await asyncio.wait([task], timeout=timeout)
        if not task.done():
            self.report("H15", f"it has not ended after {limit:g} s{', though it was cancelled' * is_cancelled}")
            raise CallFailedError
        if task.cancelled():
            if not is_cancelled:
                self.report("H15", "it raises CancelledError, and nobody has cancelled it")
            self.world.count("calls cancelled")
            raise CallFailedError
        if (error := task.exception()) is not None:
            raise self.check_error(error, raises)
        return task.result()

    async def _cancel(self, task: asyncio.Task[T], seconds: float) -> bool:
        """Cancel `task` a few loop iterations after about `seconds`, and sometimes again during its cleanup."""
        if seconds:
            await asyncio.wait([task], timeout=seconds * (1 + self.choose.below(8)) / 4)
        is_cancelled = False
        for _ in range(self.choose.rarely(1, 2)):
            for _ in range(1 + self.choose.below(8)):
                await asyncio.sleep(0)
            is_cancelled |= task.cancel()
        return is_cancelled

    def check_error(self, error: BaseException, raises: Errors) -> CallFailedError:
        """Check that `error` is a permitted outcome of a call, and return the CallFailedError to raise for it."""
        if isinstance(error, CallFailedError):
            return error
        if not isinstance(error, raises) and not self.site.is_expected(error):
            self.report("H15", f"it raises {error!r}, which it does not document")
        elif isinstance(error, NotServedError) and not error.reason.strip():
            self.report("H9", "it is not served, and gives no reason")
        elif not _survives_pickling(error):
            self.report("H15", f"it raises {error!r}, which cannot be passed to another process")
        return CallFailedError(error)

    async def expect_refusal(self, work: Callable[[], Awaitable[object]], raises: Errors) -> None:
        """Make a call that must fail. Raise CallFailedError if it does, and report a violation if it succeeds."""
        await self.call(work, raises)
        self.report("H15", "it accepts arguments that make no sense")


def _survives_pickling(error: BaseException) -> bool:
    try:
        copy = pickle.loads(pickle.dumps(error))  # noqa: S301
    except Exception:
        return False
    return type(copy) is type(error) and str(copy) == str(error)


class Proposal:
    """One client request, across all its retries. Leaving its `with` block means that it will not be retried again."""

    def __init__(self, turn: Turn) -> None:
        world = turn.world
        self._turn = turn
        self.number = world.next_number()
        bare = world.application.make_request(turn.choose.random(), self.number)
        self.data = numbered(self.number, bare)
        self.is_doubtful = False
        """True if an attempt has an unknown outcome."""
        self.is_answered = False
        turn.history.ask(self.number, bare, world.now())

    def take(self, reply: bytes) -> None:
        """Record the request's reply in the trace and the history."""
        self.is_answered = True
        self._turn.world.note(f"answer {self.number} {reply!r}")
        self._turn.history.answer(self.number, reply, self._turn.world.now())

    def __enter__(self) -> Proposal:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.is_answered or not isinstance(error, CallFailedError | None):
            return
        if self.is_doubtful or (error is not None and error.may_still_happen):
            self._turn.world.count("requests of which nobody knows")
        else:
            self._turn.history.refuse(self.number)
            self._turn.world.count("requests refused for good")


class Query:
    """One linearizable read. Create it when the read starts, to record how many requests were applied by then."""

    def __init__(self, turn: Turn) -> None:
        self._turn = turn
        self._begin = turn.world.now()
        self._floor = len(turn.history.applied)
        self.data = turn.world.application.make_query(turn.choose.random())

    def take(self, node: int, place: int, answer: bytes) -> None:
        """Record and check the answer from a state with `place` applied requests. `node` is 0 for a remote client."""
        turn = self._turn
        turn.history.read(node, self._floor, place, self.data, answer, self._begin, turn.world.now())
        turn.world.note(f"read {node} place={place} group={turn.name}")
