"""The collaborators that a core asks while it works: Storage, random source, and loggers, which may raise.

Each question and its answer is written down on the way through; `answers` gives the answers when it is replayed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from pyraft import Logger, RandomSource, Storage, TraceEvent, TraceLogger
from raftpb.message import ConfState, Entry, HardState, Snapshot
from rafttest.record import calls
from rafttest.record.calls import Question
from rafttest.record.format import varint
from rafttest.record.raised import name_of
from rafttest.record.values import encode_text, signed

T = TypeVar("T")


class Answers:
    """The answers of the call that is under way, while anything is recorded at all."""

    def __init__(self) -> None:
        self.is_on = False
        self.problem: Exception | None = None
        """The reason why an answer could not be written down; the recording must not go on then."""
        self.log_calls = 0
        self._items: list[bytes] = []

    def ask(self, question: Question, collaborator: Callable[..., T], *arguments: int) -> T:
        """Put `question` to a collaborator, and write down what it answers or raises.

        An answer that is none, and so cannot be written down, is returned all the same: the core will complain.
        """
        try:
            answer = collaborator(*arguments)
        except BaseException as error:
            self.note_raised(question, arguments, error)
            raise
        if self.is_on:
            self._note(question, arguments, lambda: b"\0" + question.answer.encode(answer))
        return answer

    def note_raised(self, question: Question, arguments: tuple[int, ...], error: BaseException) -> None:
        """Write down that the answer was an exception. Never raises."""
        if self.is_on:
            self._note(question, arguments, lambda: b"\1" + encode_text(name_of(error)) + encode_text(str(error)))

    def _note(self, question: Question, arguments: tuple[int, ...], encode: Callable[[], bytes]) -> None:
        try:
            parts = [bytes((question.number,)), *[signed(argument) for argument in arguments], encode()]
        except Exception as error:
            self.problem = error
            return
        self._items.append(b"".join(parts))

    def take(self) -> bytes:
        """Return all of them, with their count; the next call begins. Raises what kept one from being written down."""
        self.log_calls = 0
        if self.problem is not None:
            raise self.problem
        if not self._items:
            return b"\0"
        items, self._items = self._items, []
        return varint(len(items)) + b"".join(items)

    def has_any(self) -> bool:
        """True if the call under way has asked anything."""
        return bool(self._items) or self.problem is not None

    def clear(self) -> None:
        """Forget all of them."""
        self._items = []
        self.problem = None
        self.log_calls = 0


class RecordingStorage:
    """A Storage in front of another, which it asks everything."""

    def __init__(self, storage: Storage, answers: Answers) -> None:
        self.recorded_storage = storage
        """`RawNode.storage` looks for this name."""
        self._ask = answers.ask

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Asked by the constructor only, which comes before the recording."""
        return self.recorded_storage.initial_state()

    def entries(self, lo: int, hi: int, max_size: int, /) -> list[Entry]:
        """As `Storage.entries`."""
        return self._ask(calls.ENTRIES, self.recorded_storage.entries, lo, hi, max_size)

    def term(self, index: int, /) -> int:
        """As `Storage.term`."""
        return self._ask(calls.TERM, self.recorded_storage.term, index)

    def first_index(self) -> int:
        """As `Storage.first_index`."""
        return self._ask(calls.FIRST_INDEX, self.recorded_storage.first_index)

    def last_index(self) -> int:
        """As `Storage.last_index`."""
        return self._ask(calls.LAST_INDEX, self.recorded_storage.last_index)

    def snapshot(self) -> Snapshot:
        """As `Storage.snapshot`."""
        return self._ask(calls.SNAPSHOT, self.recorded_storage.snapshot)


class RecordingRandom:
    """A random source in front of another."""

    def __init__(self, random: RandomSource, answers: Answers) -> None:
        self._random = random
        self._ask = answers.ask

    def randrange(self, stop: int, /) -> int:
        """As `RandomSource.randrange`."""
        return self._ask(calls.RANDRANGE, self._random.randrange, stop)


class RecordingLogger:
    """A logger, and a trace logger, in front of others. Their lines are not recorded; that one raises is, since the
    core stops then.
    """

    def __init__(self, logger: Logger, trace_logger: TraceLogger | None, answers: Answers) -> None:
        self._logger = logger
        self._trace_logger = trace_logger
        self._answers = answers

    def debug(self, msg: str, /, *args: object) -> None:
        """As `Logger.debug`."""
        self._log(self._logger.debug, msg, args)

    def info(self, msg: str, /, *args: object) -> None:
        """As `Logger.info`."""
        self._log(self._logger.info, msg, args)

    def warning(self, msg: str, /, *args: object) -> None:
        """As `Logger.warning`."""
        self._log(self._logger.warning, msg, args)

    def error(self, msg: str, /, *args: object) -> None:
        """As `Logger.error`."""
        self._log(self._logger.error, msg, args)

    def _log(self, log: Callable[..., object], msg: str, args: tuple[object, ...]) -> None:
        self._answers.log_calls += 1
        try:
            log(msg, *args)
        except BaseException as error:
            self._answers.note_raised(calls.LOG, (self._answers.log_calls,), error)
            raise

    def trace_event(self, event: TraceEvent, /) -> None:
        """As `TraceLogger.trace_event`."""
        self._answers.log_calls += 1
        try:
            if self._trace_logger is not None:
                self._trace_logger.trace_event(event)
        except BaseException as error:
            self._answers.note_raised(calls.LOG, (self._answers.log_calls,), error)
            raise
