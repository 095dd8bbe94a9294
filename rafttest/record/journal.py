"""Journal: writes the recording of a node, one call at a time.

Invariant: no exception escapes from a public method of a Journal. A recording error stops the recording, stores the
reason and logs a warning.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, TypeVar

from pyraft import COMPILED, Config, NodeFailedError, RawNode, Ready, __version__
from raftpb.message import Message
from rafttest.record import calls, output
from rafttest.record.calls import Call
from rafttest.record.collaborators import Answers
from rafttest.record.format import End, RecordKind, varint
from rafttest.record.ring import Ring
from rafttest.record.state import encode_config, encode_state, put_fields
from rafttest.record.values import encode_text

T = TypeVar("T")

logger = logging.getLogger("rafttest.record")

MAX_ANSWERS: Final = 4096
"""How many pending storage-thread responses can be referenced by number. Older ones are written in full."""

_FLUSH_TICKS: Final = 16
_UNCHANGED: Final = (TypeError, ValueError)
"""Errors that indicate invalid arguments. If the node has not failed after one, its state is unchanged."""


class Journal:
    """Records the calls to `raw`. The node's storage, random source and logger put their results into `answers`."""

    def __init__(self, config: Config, raw: RawNode, answers: Answers, ring: Ring) -> None:
        self.stopped = ""
        """The reason why recording has stopped, or empty while it continues."""
        self._config = config
        self._raw = raw
        self._max_entry_size = raw.max_entry_size
        """The entry size limit in this segment's header, which a replay will use."""
        self._answers = answers
        self._ring = ring
        self._ticks = 0
        self._numbered: dict[int, tuple[Message, int]] = {}
        """Maps the `id()` of each pending storage-thread response to the response and its number in this segment."""
        self._numbered_count = 0
        try:
            ring.open()
            answers.is_on = True
            self._begin_segment()
        except Exception as error:
            self._stop(error)

    # -- called by the application

    def note(self, text: str) -> None:
        """Add a line of text to the recording."""
        if self._answers.is_on:
            self._add_text(RecordKind.NOTE, text)

    def flush(self) -> None:
        """Write the buffered records to the operating system."""
        self._ticks = 0
        if self._answers.is_on:
            try:
                self._ring.flush()
            except Exception as error:
                self._stop(error)

    def close(self) -> None:
        if self._answers.is_on:
            self._end(End.CLOSED, "it was closed")

    # -- called around each node call

    def begin(self, call: Call, arguments: Sequence[object]) -> bytes | None:
        """Encode a call's kind and arguments. Return None if recording is off or the arguments cannot be encoded."""
        if call is calls.PROPOSE or call is calls.PROPOSE_CONF_CHANGE:
            self._follow_entry_limit()
        if not self._answers.is_on:
            return None
        if call is calls.STEP_STORAGE:
            number = self._take_number(arguments[0])
            if number is not None:
                call, arguments = calls.STEP_STORAGE_BY_NUMBER, (number,)
        try:
            return call.encode(arguments)
        except Exception:
            return None

    def _follow_entry_limit(self) -> None:
        """Begin a new segment if `max_entry_size` has changed, because a replay uses the header's Config.

        The limit is read from the node, because a user's proxy around the recorder may not forward the assignment.
        """
        if not self._answers.is_on or self._raw.max_entry_size == self._max_entry_size:
            return
        self._max_entry_size = self._raw.max_entry_size
        try:
            self._config = replace(self._config, max_entry_size=self._max_entry_size)
            self._start_next_segment()
        except Exception as error:
            self._stop(error)

    def _take_number(self, m: object) -> int | None:
        """Return and forget the number of a storage response that came from a Ready. Return None for other objects."""
        kept = self._numbered.pop(id(m), None)
        return None if kept is None or kept[0] is not m else kept[1]

    def ended(self, call: Call, begun: bytes | None, answer: object) -> None:
        """Write the record of a call that returned `answer`. `begun` is the result of `begin`."""
        if not self._answers.is_on:
            return
        if isinstance(answer, Ready):
            self._number_answers(answer)
        self._write(begun, call.encode_output, answer)

    def _number_answers(self, made: Ready) -> None:
        if self._config.async_storage_writes:
            for answer in answers_in(made, self._config.id):
                self._numbered[id(answer)] = (answer, self._numbered_count)
                self._numbered_count += 1
            while len(self._numbered) > MAX_ANSWERS:
                del self._numbered[next(iter(self._numbered))]

    def _write(self, begun: bytes | None, encode_output: Callable[[T], bytes], answer: T) -> None:
        try:
            output = encode_output(answer)
            if begun is None:  # The call cannot be encoded, so start a segment with the resulting state.
                self._start_next_segment()
                return
            ring = self._ring
            ring.add(begun + self._answers.take() + output)
            ring.inputs += 1
            if ring.is_full:
                # The next header would hold the unsaved entries, once more for each follower. So wait for their save.
                ring.allow(2 * self._unsaved_bytes())
                if ring.is_full:
                    self._start_next_segment()
        except Exception as error:
            self._stop(error)

    def raised(self, begun: bytes | None, error: BaseException) -> None:
        """Write the record of a call that raised `error`. End the recording if the node has failed permanently."""
        if not self._answers.is_on:
            return
        try:
            self._raw.has_ready()
        except NodeFailedError as failure:
            self._end_after_failure(begun, error, failure)
            return
        except Exception as other:  # The node failed with an error that cannot be formatted.
            self._stop(other)
            return
        if type(error) in _UNCHANGED:
            self._answers.clear()
            self._add_text(RecordKind.NOTE, f"refused, and nothing has changed: {type(error).__name__}: {error}")
        else:
            self._write(begun, output.of_error, error)

    def ticked(self) -> None:
        """Count a tick, and flush every `_FLUSH_TICKS` ticks so that records are written even without a Ready."""
        self._ticks += 1
        if self._ticks >= _FLUSH_TICKS:
            self.flush()

    def looked(self) -> None:
        """Record a status call, but only if the core read its Storage during the call."""
        if self._answers.is_on and self._answers.has_any():
            self._write(calls.STATUS.encode(()), calls.STATUS.encode_output, None)

    # -- starting and ending segments

    def _unsaved_bytes(self) -> int:
        tail = self._raw._raft.log.unstable
        return sum(len(entry.data) for entry in tail.entries[tail.offset - tail.base :])

    def _begin_segment(self) -> None:
        """Start a segment with a header that holds the node's current state. Errors propagate."""
        parts = [encode_text(f"pyraft {__version__}, {'compiled' if COMPILED else 'interpreted'}")]
        put_fields(parts, encode_config(self._config))
        put_fields(parts, encode_state(self._raw.export_state()))
        self._answers.clear()
        self._numbered.clear()
        self._numbered_count = 0
        self._ring.begin(b"".join(parts))

    def _start_next_segment(self) -> None:
        self._ring.add(varint(RecordKind.END) + bytes((End.CONTINUES,)))
        self._ring.flush()
        self._begin_segment()

    def _add_text(self, kind: RecordKind, text: str) -> None:
        try:
            self._ring.add(varint(kind) + encode_text(text))
        except Exception as error:
            self._stop(error)

    def _end_after_failure(self, begun: bytes | None, error: BaseException, failure: NodeFailedError) -> None:
        try:
            if begun is not None:
                self._ring.add(begun + self._answers.take() + output.of_error(error))
                self._ring.inputs += 1
        except Exception as other:
            self._stop(other)
            return
        self._end(End.FAILED, str(failure))

    def _end(self, why: End, text: str) -> None:
        self._answers.is_on = False
        self._answers.clear()
        self._numbered.clear()
        self.stopped = text
        try:
            self._ring.add(varint(RecordKind.END) + bytes((why,)))
            self._ring.close()
        except Exception as error:
            self._stop(error)

    def _stop(self, error: Exception) -> None:
        """Stop recording because of `error`. The node keeps running."""
        self._answers.is_on = False
        self._answers.clear()
        self._numbered.clear()
        self.stopped = f"{type(error).__name__}: {error}"
        try:
            logger.warning("node %d is not recorded any more: %s", self._config.id, self.stopped)
            self._ring.abandon()
        except Exception:
            return


def answers_in(ready: Ready, id: int) -> list[Message]:
    """Return, in order, the responses in `ready` that the storage threads must deliver to node `id`."""
    return [answer for m in ready.messages if m.to < 0 for answer in m.responses if answer.to == id]
