"""RecordingNode: a RawNode that records everything that happens to it.

    node = RecordingNode(config, Path("recording"))      # in place of RawNode(config)

It behaves like the RawNode in it, and you can use it in the same way: `NodeLike` is the type of both. If the recording
fails, for example because the disk is full, the recording ends and the node continues. `stopped` then gives the reason,
and the logger `rafttest.record` prints a warning.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, TypeVar, TypeVarTuple

from pyraft import (
    BasicStatus,
    CampaignRefusal,
    Config,
    CoreState,
    Peer,
    RawNode,
    Ready,
    SnapshotStatus,
    Status,
    TransferRefusal,
)
from pyraft.user_input import StrPath, as_path
from raftpb.confchange import AnyConfChange
from raftpb.message import ConfState, Message
from rafttest.record import calls
from rafttest.record.calls import Call
from rafttest.record.collaborators import Answers, RecordingLogger, RecordingRandom, RecordingStorage
from rafttest.record.journal import Journal
from rafttest.record.ring import Ring

SEGMENT_BYTES: Final = 4 << 20
TOTAL_BYTES: Final = 64 << 20
_MIN_SEGMENT_BYTES: Final = 1024

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class RecordingNode:
    """A RawNode that is recorded. It has the methods of `pyraft.RawNode` and three more."""

    def __init__(
        self,
        config: Config,
        directory: StrPath,
        *,
        state: CoreState | None = None,
        segment_bytes: int = SEGMENT_BYTES,
        total_bytes: int = TOTAL_BYTES,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """Build the node, from `state` if there is one, and begin to record it in `directory`.

        `segment_bytes`: how long a segment gets before the next begins. `total_bytes`: how long all of this node's
        segments in the folder may get before the oldest is deleted. `clock`: seconds since 1970, such as `time.time`,
        for a person to find a time in the recording; without it the same history always gives the same files.
        Raises what RawNode raises, and ValueError for a segment below 1 KiB.
        """
        if segment_bytes < _MIN_SEGMENT_BYTES:
            raise ValueError(f"a segment of {segment_bytes} bytes; expected at least {_MIN_SEGMENT_BYTES}")
        answers = Answers()
        own_logger = RecordingLogger(config.logger, config.trace_logger, answers)
        recorded = replace(
            config,
            storage=RecordingStorage(config.storage, answers),
            random=RecordingRandom(config.random, answers),
            logger=own_logger,
            trace_logger=None if config.trace_logger is None else own_logger,
        )
        self._raw = RawNode(recorded) if state is None else RawNode.from_state(recorded, state)
        ring = Ring(as_path(directory, "directory"), config.id, segment_bytes, total_bytes, clock)
        self._journal = Journal(config, self._raw, answers, ring)

    @classmethod
    def from_state(cls, config: Config, state: CoreState, directory: StrPath) -> RecordingNode:
        """As `RawNode.from_state`."""
        return cls(config, directory, state=state)

    @property
    def raw(self) -> RawNode:
        """The recorded node, for a `pyraft.ReadyLoop`. Calls that you make on it directly are not recorded."""
        return self._raw

    # -- the recording

    @property
    def stopped(self) -> str:
        """The reason why the recording has ended; empty while it continues."""
        return self._journal.stopped

    def note(self, text: str) -> None:
        """Write a line of text into the recording. The replay shows it at the same place."""
        self._journal.note(text)

    def flush(self) -> None:
        """Write all records in memory to the operating system, as `ready` does."""
        self._journal.flush()

    def close(self) -> None:
        """End the recording. The node may continue."""
        self._journal.close()

    # -- the calls of a node

    def _record(self, call: Call, method: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Make `call`, which is `method` of the node, and write down what went in and what came out."""
        begun = self._journal.begin(call, arguments)
        try:
            answer = method(*arguments)
        except BaseException as error:
            self._journal.raised(begun, error)
            raise
        self._journal.ended(call, begun, answer)
        return answer

    def has_ready(self) -> bool:
        """As `RawNode.has_ready`; not recorded, since it changes nothing."""
        return self._raw.has_ready()

    def ready(self) -> Ready:
        """As `RawNode.ready`. When it returns, everything that led to this Ready has been written to the operating
        system.
        """
        made = self._record(calls.READY, self._raw.ready)
        self._journal.flush()
        return made

    def advance(self) -> None:
        """As `RawNode.advance`."""
        self._record(calls.ADVANCE, self._raw.advance)

    def tick(self, count: int = 1) -> None:
        """As `RawNode.tick`."""
        self._record(calls.TICK, self._raw.tick, count)
        self._journal.ticked()

    def step(self, m: Message) -> None:
        """As `RawNode.step`."""
        self._record(calls.STEP, self._raw.step, m)

    def step_storage(self, m: Message) -> None:
        """As `RawNode.step_storage`."""
        self._record(calls.STEP_STORAGE, self._raw.step_storage, m)

    def propose(self, data: bytes | bytearray | memoryview) -> None:
        """As `RawNode.propose`."""
        self._record(calls.PROPOSE, self._raw.propose, _fixed(data))

    def propose_conf_change(self, change: AnyConfChange | None) -> None:
        """As `RawNode.propose_conf_change`."""
        self._record(calls.PROPOSE_CONF_CHANGE, self._raw.propose_conf_change, change)

    def apply_conf_change(self, change: AnyConfChange | None) -> ConfState:
        """As `RawNode.apply_conf_change`."""
        return self._record(calls.APPLY_CONF_CHANGE, self._raw.apply_conf_change, change)

    def read_index(self, context: bytes) -> None:
        """As `RawNode.read_index`."""
        self._record(calls.READ_INDEX, self._raw.read_index, context)

    def campaign(self) -> CampaignRefusal | None:
        """As `RawNode.campaign`."""
        return self._record(calls.CAMPAIGN, self._raw.campaign)

    def transfer_leader(self, target: int) -> TransferRefusal | None:
        """As `RawNode.transfer_leader`."""
        return self._record(calls.TRANSFER_LEADER, self._raw.transfer_leader, target)

    def forget_leader(self) -> None:
        """As `RawNode.forget_leader`."""
        self._record(calls.FORGET_LEADER, self._raw.forget_leader)

    def end_lease(self) -> None:
        """As `RawNode.end_lease`."""
        self._record(calls.END_LEASE, self._raw.end_lease)

    def report_unreachable(self, id: int) -> None:
        """As `RawNode.report_unreachable`."""
        self._record(calls.REPORT_UNREACHABLE, self._raw.report_unreachable, id)

    def report_snapshot(self, id: int, status: SnapshotStatus) -> None:
        """As `RawNode.report_snapshot`."""
        self._record(calls.REPORT_SNAPSHOT, self._raw.report_snapshot, id, status)

    def bootstrap(self, peers: Sequence[Peer]) -> None:
        """As `RawNode.bootstrap`."""
        self._record(calls.BOOTSTRAP, self._raw.bootstrap, tuple(peers))

    def status(self) -> Status:
        """As `RawNode.status`; recorded if the core had to ask its Storage for it, of which it remembers the answer."""
        status = self._raw.status()
        self._journal.looked()
        return status

    def basic_status(self) -> BasicStatus:
        """As `RawNode.basic_status`; recorded as `status` is."""
        status = self._raw.basic_status()
        self._journal.looked()
        return status

    def export_state(self) -> CoreState:
        """As `RawNode.export_state`; not recorded, since it changes nothing."""
        return self._raw.export_state()


def _fixed(data: bytes | bytearray | memoryview) -> bytes:
    """Copy data that somebody could still change."""
    return bytes(data) if isinstance(data, (bytearray, memoryview)) else data
