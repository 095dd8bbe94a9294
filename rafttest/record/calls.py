"""Two tables, with codecs: the calls that a node accepts, and the calls it makes to its storage, RNG and logger.

The recorder and the player both work from these tables, the only definition of how a call is serialized. The encoders
for a node's return values are in `output`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rafttest.record import codecs, output
from rafttest.record.codecs import Codec
from rafttest.record.format import BadValueError, RecordKind, varint
from rafttest.record.values import Cursor


@dataclass(frozen=True, slots=True)
class Call:
    """A method of a node: `name` in `pyraft.NodeLike`, the codecs of its arguments, and the encoder of its output."""

    kind: RecordKind
    name: str
    arguments: tuple[Codec[Any], ...] = ()
    encode_output: Callable[[Any], bytes] = output.of_nothing

    def encode(self, arguments: Sequence[object]) -> bytes:
        """Encode the record kind and the arguments. An invalid argument raises whatever its codec raises."""
        head = varint(self.kind)
        if not self.arguments:
            return head
        return head + b"".join([codec.encode(value) for codec, value in zip(self.arguments, arguments, strict=True)])

    def decode(self, cursor: Cursor) -> tuple[Any, ...]:
        """Decode the call's arguments. Raise BadValueError if they are malformed."""
        return tuple([codec.decode(cursor) for codec in self.arguments])

    def describe(self, arguments: Sequence[object]) -> str:
        shown = [codec.describe(value) for codec, value in zip(self.arguments, arguments, strict=True)]
        return f"{self.name}({', '.join(shown)})"


READY: Final = Call(RecordKind.READY, "ready", (), output.of_ready)
ADVANCE: Final = Call(RecordKind.ADVANCE, "advance")
TICK: Final = Call(RecordKind.TICK, "tick", (codecs.TICKS,))
STEP: Final = Call(RecordKind.STEP, "step", (codecs.MESSAGE,))
STEP_STORAGE: Final = Call(RecordKind.STEP_STORAGE, "step_storage", (codecs.MESSAGE,))
STEP_STORAGE_BY_NUMBER: Final = Call(RecordKind.STEP_STORAGE_BY_NUMBER, "step_storage", (codecs.NUMBER,))
"""A `step_storage` call whose message came from a Ready in this segment, and so is stored only as a number."""
PROPOSE: Final = Call(RecordKind.PROPOSE, "propose", (codecs.PAYLOAD,))
PROPOSE_CONF_CHANGE: Final = Call(RecordKind.PROPOSE_CONF_CHANGE, "propose_conf_change", (codecs.CONF_CHANGE,))
APPLY_CONF_CHANGE: Final = Call(
    RecordKind.APPLY_CONF_CHANGE, "apply_conf_change", (codecs.CONF_CHANGE,), output.of_conf_state
)
READ_INDEX: Final = Call(RecordKind.READ_INDEX, "read_index", (codecs.BYTES,))
CAMPAIGN: Final = Call(RecordKind.CAMPAIGN, "campaign", (), output.of_refusal)
TRANSFER_LEADER: Final = Call(RecordKind.TRANSFER_LEADER, "transfer_leader", (codecs.SIGNED,), output.of_refusal)
FORGET_LEADER: Final = Call(RecordKind.FORGET_LEADER, "forget_leader")
END_LEASE: Final = Call(RecordKind.END_LEASE, "end_lease")
REPORT_UNREACHABLE: Final = Call(RecordKind.REPORT_UNREACHABLE, "report_unreachable", (codecs.SIGNED,))
REPORT_SNAPSHOT: Final = Call(RecordKind.REPORT_SNAPSHOT, "report_snapshot", (codecs.SIGNED, codecs.SNAPSHOT_STATUS))
BOOTSTRAP: Final = Call(RecordKind.BOOTSTRAP, "bootstrap", (codecs.PEERS,))
STATUS: Final = Call(RecordKind.STATUS, "status")
"""Recorded only if the core read its Storage to compute the status. `basic_status` is recorded as `status`."""

CALLS: Final[dict[RecordKind, Call]] = {
    call.kind: call
    for call in (
        *(READY, ADVANCE, TICK, STEP, STEP_STORAGE, STEP_STORAGE_BY_NUMBER),
        *(PROPOSE, PROPOSE_CONF_CHANGE, APPLY_CONF_CHANGE, READ_INDEX, END_LEASE),
        *(CAMPAIGN, TRANSFER_LEADER, FORGET_LEADER, REPORT_UNREACHABLE, REPORT_SNAPSHOT, BOOTSTRAP, STATUS),
    )
}
"""Every call that is recorded, by the kind of its record."""

NOT_RECORDED: Final = frozenset({"has_ready", "basic_status", "export_state"})
"""Node methods that have no record kind because they change nothing. For `basic_status`, see STATUS."""


@dataclass(frozen=True, slots=True)
class Question:
    """A call from the core to its storage, RNG or logger: its ID in a recording, argument count and result codec."""

    number: int
    name: str
    arity: int
    answer: Codec[Any]

    def describe(self, arguments: Sequence[int]) -> str:
        if self is LOG:
            return "a logger, which raised"
        return f"{self.name}({', '.join(map(str, arguments))})"


def _refuse_answer(cursor: Cursor) -> None:
    raise BadValueError("a logger that did not raise")


FIRST_INDEX: Final = Question(0, "first_index", 0, codecs.SIGNED)
LAST_INDEX: Final = Question(1, "last_index", 0, codecs.SIGNED)
TERM: Final = Question(2, "term", 1, codecs.SIGNED)
ENTRIES: Final = Question(3, "entries", 3, codecs.ENTRIES)
SNAPSHOT: Final = Question(4, "snapshot", 0, codecs.SNAPSHOT)
RANDRANGE: Final = Question(5, "randrange", 1, codecs.SIGNED)
LOG: Final = Question(6, "log", 1, Codec(lambda _: b"", _refuse_answer))
"""A logger call, identified by its position within the node call. It is recorded only if it raises."""

QUESTIONS: Final = (FIRST_INDEX, LAST_INDEX, TERM, ENTRIES, SNAPSHOT, RANDRANGE, LOG)
"""All `Question`s, indexed by `number`."""
