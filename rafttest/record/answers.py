"""Stand-ins for a replayed core's storage, random source and logger. They return the recorded results in order.

If the core makes a different call than the recorded one, the replay has diverged.
"""

from __future__ import annotations

from pyraft import TraceEvent
from raftpb.message import ConfState, Entry, HardState, Snapshot
from rafttest.record import calls
from rafttest.record.calls import Question
from rafttest.record.format import BadValueError
from rafttest.record.raised import named_error
from rafttest.record.values import Cursor


class DivergedError(Exception):
    """The replayed core made a different call than the recorded one. Raised into the core, and caught by the player."""


class RecordedAnswers:
    """The recorded storage, random and logger results of one node call, to be replayed in order."""

    def __init__(self) -> None:
        self.divergence = ""
        """A description of the first call that differed from the recording, or empty if none did."""
        self._waiting: list[tuple[Question, tuple[int, ...], Answer]] = []
        self._next = 0
        self._log_calls = 0

    def load(self, cursor: Cursor) -> None:
        """Read the recorded results of the next node call from `cursor`."""
        self.divergence = ""
        self._waiting = [_answer(cursor) for _ in range(cursor.count())]
        self._next = 0
        self._log_calls = 0

    def left(self) -> str:
        """Describe the next recorded call that the replayed core has not made. Return "" if none is left."""
        if self._next == len(self._waiting):
            return ""
        question, arguments, _ = self._waiting[self._next]
        return question.describe(arguments)

    def questions(self) -> list[str]:
        """Return a readable description of each recorded storage, random or logger call."""
        return [question.describe(arguments) for question, arguments, _ in self._waiting]

    def ask(self, question: Question, *arguments: int) -> Answer:
        """Return or raise the recorded result. Raise DivergedError if this is not the next recorded call."""
        if self._next < len(self._waiting) and not self.divergence:
            recorded, recorded_arguments, answer = self._waiting[self._next]
            if recorded is question and recorded_arguments == arguments:
                self._next += 1
                if isinstance(answer, Exception):
                    raise answer
                return answer
        if not self.divergence:
            instead = self.left()
            self.divergence = f"the core asks {question.describe(arguments)}" + (
                f", where it had asked {instead}" if instead else ", where it had asked nothing more"
            )
        raise DivergedError(self.divergence)

    def log(self) -> None:
        """Count a logger call. If the same call raised during recording, raise that exception."""
        self._log_calls += 1
        if self._next < len(self._waiting):
            question, arguments, answer = self._waiting[self._next]
            if question is calls.LOG and arguments == (self._log_calls,) and isinstance(answer, Exception):
                self._next += 1
                raise answer


Answer = int | list[Entry] | Snapshot | Exception


def _answer(cursor: Cursor) -> tuple[Question, tuple[int, ...], Answer]:
    number = cursor.byte()
    if number >= len(calls.QUESTIONS):
        raise BadValueError(f"{number} is not a known call")
    question = calls.QUESTIONS[number]
    arguments = tuple([cursor.signed() for _ in range(question.arity)])
    if cursor.flag():
        return question, arguments, named_error(cursor.text(), cursor.text())
    return question, arguments, question.answer.decode(cursor)


class ReplayedStorage:
    """A Storage that returns the recorded results."""

    def __init__(self, script: RecordedAnswers) -> None:
        self._script = script
        self.is_building = True
        """True while the node is being restored. It then reads the log's bounds, which the saved state overwrites."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Raise DivergedError: a node restored from a saved state never calls this."""
        raise DivergedError("the core asks for its initial state")

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        answer = self._script.ask(calls.ENTRIES, lo, hi, max_size)
        return answer if isinstance(answer, list) else []

    def term(self, index: int, /) -> int:
        return self._integer(calls.TERM, index)

    def first_index(self) -> int:
        return 1 if self.is_building else self._integer(calls.FIRST_INDEX)

    def last_index(self) -> int:
        return 0 if self.is_building else self._integer(calls.LAST_INDEX)

    def snapshot(self) -> Snapshot:
        answer = self._script.ask(calls.SNAPSHOT)
        return answer if isinstance(answer, Snapshot) else Snapshot()

    def _integer(self, question: Question, *arguments: int) -> int:
        answer = self._script.ask(question, *arguments)
        return answer if isinstance(answer, int) else 0


class ReplayedRandom:
    """A random source that returns the recorded numbers."""

    def __init__(self, script: RecordedAnswers) -> None:
        self._script = script

    def randrange(self, stop: int, /) -> int:
        answer = self._script.ask(calls.RANDRANGE, stop)
        return answer if isinstance(answer, int) else 0


class ReplayedLogger:
    """A logger that discards all output, and raises wherever the recorded logger raised."""

    def __init__(self, script: RecordedAnswers) -> None:
        self._script = script

    def debug(self, msg: str, /, *args: object) -> None:
        self._script.log()

    def info(self, msg: str, /, *args: object) -> None:
        self._script.log()

    def warning(self, msg: str, /, *args: object) -> None:
        self._script.log()

    def error(self, msg: str, /, *args: object) -> None:
        self._script.log()

    def trace_event(self, event: TraceEvent, /) -> None:
        self._script.log()
