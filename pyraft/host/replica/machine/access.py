"""Decides who may use a group's state machine. It does no I/O: it takes events and returns the jobs to start or drop.

    mode          state machine is held by     entries are applied      reads are served
    APPLYING      the event loop               yes                      yes
    SAVING        a thread                     no                       no
    CAPTURING     a thread                     no                       no
    AWAITING      an `async def apply`         no                       no
    SKIPPING      a failed request             no                       no
    INSTALLING    a thread                     the core holds them      no
    BROKEN        nobody: a job has failed     no                       no
    CLOSED        nobody, after the last job   no                       no

Jobs run one at a time, in order. A snapshot from the leader makes the current state obsolete, so saves and captures are
dropped while such a snapshot is queued or being installed.
"""

from __future__ import annotations

from collections import deque
from enum import Enum, auto
from typing import Generic, NamedTuple, TypeVar

J = TypeVar("J")


class Mode(Enum):
    """What the state machine is being used for. SAVING through INSTALLING also name the kinds of jobs."""

    APPLYING = auto()
    SAVING = auto()
    CAPTURING = auto()
    AWAITING = auto()
    SKIPPING = auto()
    INSTALLING = auto()
    BROKEN = auto()
    CLOSED = auto()


class Step(NamedTuple, Generic[J]):
    """What to do after an event: the job to start, if any, and the jobs that will never finish."""

    start: J | None = None
    dropped: tuple[J, ...] = ()


class Access(Generic[J]):
    """The mode of one state machine, and its queue of jobs. A job can be any value."""

    def __init__(self) -> None:
        self.mode = Mode.APPLYING
        self.may_flush = False
        """True if the state was intact at closing, so that it can be saved once the last job's thread has ended."""
        self._jobs: deque[tuple[Mode, J]] = deque()
        """The running job, followed by the queued jobs."""

    @property
    def admits_readers(self) -> bool:
        """True if the application may read its state on the event loop."""
        return self.mode is Mode.APPLYING

    @property
    def pauses_applying(self) -> bool:
        """True if the node must not apply entries or hand over a snapshot.

        Installing a snapshot needs no pause, because the core holds back entries meanwhile. A pause would keep the node
        from answering heartbeats.
        """
        return self.mode not in (Mode.APPLYING, Mode.INSTALLING)

    @property
    def is_installing(self) -> bool:
        """True if a snapshot from the leader is queued or being installed."""
        return bool(self._jobs) and self._jobs[-1][0] is Mode.INSTALLING

    @property
    def has_waiting_job(self) -> bool:
        """True if a job is queued behind the running job."""
        return len(self._jobs) > 1

    def request(self, kind: Mode, job: J) -> Step[J]:
        """Start, queue or drop a `job` that needs the state machine in the mode `kind`."""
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
        """Record that the running job has succeeded, and start the next."""
        if not self._jobs:  # the job was dropped
            return Step()
        self._jobs.popleft()
        return self._start_next()

    def fail(self) -> Step[J]:
        """Record that the running job has failed, which leaves the state unknown, and drop all jobs."""
        self.may_flush = False
        if self.mode is not Mode.CLOSED:
            self.mode = Mode.BROKEN
        return Step(dropped=self._drop())

    def close(self) -> Step[J]:
        """Record that the group has stopped, and drop all jobs."""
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
