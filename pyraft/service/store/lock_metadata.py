"""Replicated metadata for operators: who holds or awaits a lock, and how a job's last turn ended.

It is kept from protocol version 2 on.

Callers supply the texts and the times of day. No result of a command depends on them.
"""

from __future__ import annotations

from enum import IntEnum
from hashlib import blake2b
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

WHO_CHARACTERS: Final = 80
ERROR_CHARACTERS: Final = 300

Who = Annotated[str, msgspec.Meta(max_length=WHO_CHARACTERS)]
ErrorText = Annotated[str, msgspec.Meta(max_length=ERROR_CHARACTERS)]
TimeOfDay = Annotated[int, msgspec.Meta(ge=0, le=1 << 47)]
"""Milliseconds since 1970, by the clock of the caller."""


class Ending(IntEnum):
    """How a job run ended. `UNTOLD` means that it is still running, or lost its lock without reporting."""

    UNTOLD = 0
    DONE = 1
    FAILED = 2
    CANCELLED = 3


class TurnNote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The metadata of one run (turn) of a job."""

    number: int
    token: int
    who: str
    began: int
    ended: int = 0
    ending: Ending = Ending.UNTOLD
    error: str = ""


class JobNote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A job's latest run, and the most recent earlier run that failed or lost its lock."""

    last: TurnNote
    failed: TurnNote | None = None


class Notes:
    """The operator metadata of all locks and jobs. `hash` is an order-independent digest of it."""

    def __init__(self, who: dict[int, str] | None = None, jobs: dict[str, JobNote] | None = None) -> None:
        self.who = who or {}
        """The name of the node or client that owns each token."""
        self.jobs = jobs or {}
        self.hash = 0
        for pair in (*self.who.items(), *self.jobs.items()):
            self._flip(*pair)

    def add_token(self, token: int, who: str) -> None:
        """Record the owner of a new token."""
        self.who[token] = who
        self._flip(token, who)

    def forget_token(self, token: int) -> None:
        """Forget the owner of a token, if it is known."""
        if (who := self.who.pop(token, None)) is not None:
            self._flip(token, who)

    def begin_turn(self, name: str, number: int, token: int, at: int) -> None:
        """Record the start of a job run."""
        failed = None
        if (before := self.jobs.get(name)) is not None:
            failed = before.last if before.last.ending in (Ending.FAILED, Ending.UNTOLD) else before.failed
        self._set(name, JobNote(TurnNote(number, token, self.who.get(token, ""), at), failed))

    def end_turn(self, name: str, token: int, at: int, ending: Ending, error: str) -> None:
        """Record the end of a job run, unless the next run has begun."""
        note = self.jobs.get(name)
        if note is not None and note.last.token == token and note.last.ending is Ending.UNTOLD:
            self._set(name, replace(note, last=replace(note.last, ended=at, ending=ending, error=error)))

    def forget_job(self, name: str) -> None:
        """Forget the turns of a job, if any are known."""
        if (note := self.jobs.pop(name, None)) is not None:
            self._flip(name, note)

    def _set(self, name: str, note: JobNote) -> None:
        self.forget_job(name)
        self.jobs[name] = note
        self._flip(name, note)

    def _flip(self, key: object, value: object) -> None:
        self.hash ^= int.from_bytes(blake2b(msgspec.msgpack.encode((key, value)), digest_size=16).digest())
