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
    """How a turn has ended. `UNTOLD`: it still runs, or its holder has lost the lock without a word."""

    UNTOLD = 0
    DONE = 1
    FAILED = 2
    CANCELLED = 3


class TurnNote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One turn of a job."""

    number: int
    token: int
    who: str
    began: int
    ended: int = 0
    ending: Ending = Ending.UNTOLD
    error: str = ""


class JobNote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The last turn of a job, and the last one before it that has failed or was lost."""

    last: TurnNote
    failed: TurnNote | None = None


class Notes:
    """The notes of one state. `hash` is equal for equal notes."""

    def __init__(self, who: dict[int, str] | None = None, jobs: dict[str, JobNote] | None = None) -> None:
        self.who = who or {}
        """By token."""
        self.jobs = jobs or {}
        self.hash = 0
        for pair in (*self.who.items(), *self.jobs.items()):
            self._flip(*pair)

    def add_token(self, token: int, who: str) -> None:
        """Note who has a new token."""
        self.who[token] = who
        self._flip(token, who)

    def forget_token(self, token: int) -> None:
        """Forget who has had a token, if that is known."""
        if (who := self.who.pop(token, None)) is not None:
            self._flip(token, who)

    def begin_turn(self, name: str, number: int, token: int, at: int) -> None:
        """Note a turn that was claimed."""
        failed = None
        if (before := self.jobs.get(name)) is not None:
            failed = before.last if before.last.ending in (Ending.FAILED, Ending.UNTOLD) else before.failed
        self._set(name, JobNote(TurnNote(number, token, self.who.get(token, ""), at), failed))

    def end_turn(self, name: str, token: int, at: int, ending: Ending, error: str) -> None:
        """Note the end of a turn, unless the next one has begun."""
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
