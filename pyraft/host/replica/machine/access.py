"""Access: who may use a group's state machine now. It does no I/O: events go in, and jobs to start or drop come out.

    mode          the state machine is with    entries are applied      readers are let in
    APPLYING      the event loop               yes                      yes
    SAVING        a thread                     no                       no
    CAPTURING     a thread                     no                       no
    AWAITING      an `async def apply`         no                       no
    SKIPPING      a request that has failed    no                       no
    INSTALLING    a thread                     the core holds them      no
    BROKEN        nobody: a job has failed     no                       no
    CLOSED        nobody, after the last job   no                       no

Jobs run one at a time, in order. A snapshot of the leader makes the present state worthless, so saves and captures are
dropped while one is queued or being installed.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import Enum, auto
from typing import Generic, TypeVar

J = TypeVar("J")


class Mode(Enum):
    """What happens to the state machine. Those from SAVING to INSTALLING are also the kinds of jobs."""

    APPLYING = auto()
    SAVING = auto()
    CAPTURING = auto()
    AWAITING = auto()
    SKIPPING = auto()
    INSTALLING = auto()
    BROKEN = auto()
    CLOSED = auto()


@dataclass(frozen=True)
class Step(Generic[J]):
    """What to do after an event: the job to start, if any, and the jobs that will never finish."""

    start: J | None = None
    dropped: tuple[J, ...] = ()


class Access(Generic[J]):
    """The mode of one state machine, and the jobs that wait for it. A job is any value."""

    def __init__(self) -> None:
        self.mode = Mode.APPLYING
        self.may_flush = False
        """It was closed with a state that is whole: save that once the last job's thread has ended."""
        self._jobs: deque[tuple[Mode, J]] = deque()
        """The job that runs, and those that wait."""

    @property
    def admits_readers(self) -> bool:
        """True if the application may read its state on the event loop."""
        return self.mode is Mode.APPLYING

    @property
    def pauses_applying(self) -> bool:
        """True if the node must not apply entries or hand over a snapshot.

        An installation needs no pause: the core holds back entries until it ends. With one, the node would not answer
        heartbeats for all that time.
        """
        return self.mode not in (Mode.APPLYING, Mode.INSTALLING)

    @property
    def is_installing(self) -> bool:
        """True if a snapshot of the leader is queued or being installed."""
        return bool(self._jobs) and self._jobs[-1][0] is Mode.INSTALLING

    @property
    def has_waiting_job(self) -> bool:
        """True if a job waits behind the one that runs."""
        return len(self._jobs) > 1

    def request(self, kind: Mode, job: J) -> Step[J]:
        """Event: somebody needs the state machine for a job of this kind."""
        if self.mode in (Mode.BROKEN, Mode.CLOSED) or (self.is_installing and kind is not Mode.INSTALLING):
            return Step(dropped=(job,))
        if not self._jobs:
            self._jobs.append((kind, job))
            return self._start_next()
        is_first_snapshot = kind is Mode.INSTALLING and not self.is_installing
        dropped = self._drop(keep=1) if is_first_snapshot else ()
        self._jobs.append((kind, job))
        return Step(dropped=dropped)

    def finish(self) -> Step[J]:
        """Event: the job that runs has ended, and the state is whole."""
        if not self._jobs:  # it was dropped
            return Step()
        self._jobs.popleft()
        return self._start_next()

    def fail(self) -> Step[J]:
        """Event: the job that runs has failed, and the state is unknown."""
        self.may_flush = False
        if self.mode is not Mode.CLOSED:
            self.mode = Mode.BROKEN
        return Step(dropped=self._drop())

    def close(self) -> Step[J]:
        """Event: the group has stopped."""
        if self.mode is not Mode.CLOSED:
            self.may_flush = self.mode is not Mode.BROKEN and not self.is_installing
            self.mode = Mode.CLOSED
        return Step(dropped=self._drop())

    def _start_next(self) -> Step[J]:
        if not self._jobs:
            self.mode = Mode.APPLYING
            return Step()
        self.mode, job = self._jobs[0]
        return Step(start=job)

    def _drop(self, keep: int = 0) -> tuple[J, ...]:
        """Remove and return all jobs but the first `keep`."""
        jobs = list(self._jobs)
        self._jobs = deque(jobs[:keep])
        return tuple(job for _, job in jobs[keep:])
