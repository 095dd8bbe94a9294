"""A pyraft node in a mixed group, with its in-memory storage."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from random import Random

from pyraft import (
    ConfChangeError,
    Config,
    ForwardedProposalDroppedError,
    MemoryStorage,
    NullLogger,
    PeerNotFoundError,
    ProposalDroppedError,
    RawNode,
    ReadDroppedError,
    ReadOnlyOption,
    SnapshotStatus,
    StepError,
)
from pyraft.core.types import NO_LIMIT
from raftpb.codec import decode_change, decode_conf_change, decode_conf_change_v2, decode_message, encode_message
from raftpb.enums import ENTRY_NORMAL, MSG_STORAGE_APPEND
from raftpb.message import LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, ConfState, Entry, HardState, Message, Snapshot
from tests.simulators.mixed.peer import Answer, MixedSettings


class PythonNode:
    """The `MixedNode` implementation for pyraft. `random` supplies its election timeouts, across restarts."""

    library = "pyraft"

    def __init__(self, random: Random) -> None:
        self._random = random
        self._storage = MemoryStorage()
        self._append: deque[Message] = deque()
        self._apply: deque[Message] = deque()

    def start(self, id: int, settings: MixedSettings, snapshot: Snapshot | None) -> Answer:
        self.id = id
        self._settings = settings
        if snapshot is not None:
            self._storage.apply_snapshot(snapshot)
            self._storage.set_hard_state(HardState(snapshot.metadata.term, 0, snapshot.metadata.index))
        return self.restart()

    def restart(self) -> Answer:
        self._append.clear()
        self._apply.clear()
        self._raw = RawNode(self._config())
        return self._shown(Answer())

    def _config(self) -> Config:
        s = self._settings
        if not s.is_safe:
            return Config.reference_defaults(
                id=self.id,
                storage=self._storage,
                election_tick=s.election_tick,
                heartbeat_tick=s.heartbeat_tick,
                max_size_per_msg=s.max_size_per_msg,
                max_committed_size_per_ready=s.max_committed_size_per_ready,
                max_inflight_msgs=s.max_inflight_msgs,
                check_quorum=s.check_quorum,
                pre_vote=s.pre_vote,
                async_storage_writes=s.is_asynchronous,
                step_down_on_removal=s.step_down_on_removal,
                batch_append=s.batch_append,
                random=self._random,
                logger=NullLogger(),
            )
        return Config(
            id=self.id,
            storage=self._storage,
            election_tick=s.election_tick,
            heartbeat_tick=s.heartbeat_tick,
            max_size_per_msg=s.max_size_per_msg,
            max_committed_size_per_ready=s.max_committed_size_per_ready,
            max_inflight_msgs=s.max_inflight_msgs,
            check_quorum=s.check_quorum,
            pre_vote=s.pre_vote,
            async_storage_writes=s.is_asynchronous,
            step_down_on_removal=s.step_down_on_removal,
            batch_append=s.batch_append,
            lazy_appends=not s.batch_append,
            read_only_option=ReadOnlyOption.ReadOnlyLeaseBased if s.reads_by_lease else ReadOnlyOption.ReadOnlySafe,
            random=self._random,
            logger=NullLogger(),
        )

    def tick(self) -> Answer:
        return self._do(self._raw.tick)

    def step(self, message: bytes) -> Answer:
        return self._do(lambda: self._raw.step(decode_message(message)))

    def propose(self, data: bytes) -> Answer:
        return self._do(lambda: self._raw.propose(data))

    def change(self, change: bytes) -> Answer:
        return self._do(lambda: self._raw.propose_conf_change(decode_conf_change_v2(change)))

    def change_v1(self, change: bytes) -> Answer:
        return self._do(lambda: self._raw.propose_conf_change(decode_conf_change(change)))

    def read(self, context: bytes) -> Answer:
        return self._do(lambda: self._raw.read_index(context))

    def campaign(self) -> Answer:
        return self._do(self._raw.campaign)

    def forget_leader(self) -> Answer:
        return self._do(self._raw.forget_leader)

    def transfer(self, to: int) -> Answer:
        return self._do(lambda: self._raw.transfer_leader(to))

    def report_snapshot(self, to: int, failed: bool) -> Answer:
        status = SnapshotStatus.SnapshotFailure if failed else SnapshotStatus.SnapshotFinish
        return self._do(lambda: self._raw.report_snapshot(to, status))

    def report_unreachable(self, to: int) -> Answer:
        return self._do(lambda: self._raw.report_unreachable(to))

    def compact(self, index: int, conf: ConfState, data: bytes) -> Answer:
        self._storage.create_snapshot(index, conf, data)
        self._storage.compact(index)
        return self._shown(Answer())

    def work(self) -> Answer:
        answer = Answer()
        if not self._raw.has_ready():
            return self._shown(answer)
        ready = self._raw.ready()
        answer.reads = [(state.index, state.context) for state in ready.read_states]
        for m in ready.messages:
            if m.to == LOCAL_APPEND_THREAD:
                self._append.append(m)
            elif m.to == LOCAL_APPLY_THREAD:
                self._apply.append(m)
            else:
                answer.messages.append(encode_message(m))
        if not self._settings.is_asynchronous:
            self._persist(answer, ready.snapshot, ready.entries, ready.hard_state)
            self._apply_entries(answer, ready.committed_entries)
            self._raw.advance()
        return self._shown(answer)

    def append(self) -> Answer:
        answer, m = Answer(), self._append.popleft()
        state = HardState(m.term, m.vote, m.commit)
        if m.type is MSG_STORAGE_APPEND:
            self._persist(answer, m.snapshot, m.entries, None if state.is_empty() else state)
        self._respond(answer, m)
        return self._shown(answer)

    def apply(self) -> Answer:
        answer, m = Answer(), self._apply.popleft()
        self._apply_entries(answer, m.entries)
        self._respond(answer, m)
        return self._shown(answer)

    def _persist(
        self, answer: Answer, snapshot: Snapshot | None, entries: list[Entry], hard_state: HardState | None
    ) -> None:
        if snapshot is not None:
            self._storage.apply_snapshot(snapshot)
        self._storage.append(entries)
        if hard_state is not None:
            self._storage.set_hard_state(hard_state)
        answer.snapshot, answer.entries, answer.hard_state = snapshot, list(entries), hard_state

    def _apply_entries(self, answer: Answer, entries: list[Entry]) -> None:
        for entry in entries:
            answer.committed.append(entry)
            if entry.type is ENTRY_NORMAL:
                continue
            try:
                answer.confs.append(self._raw.apply_conf_change(decode_change(entry)))
            except ConfChangeError as error:
                answer.panic = f"an impossible change was committed: {error}"

    def _respond(self, answer: Answer, m: Message) -> None:
        for response in m.responses:
            if response.to == self.id:
                self._raw.step_storage(response)
            else:
                answer.messages.append(encode_message(response))

    def _do(self, event: Callable[[], object]) -> Answer:
        answer = Answer()
        try:
            refusal = event()
            answer.error = "" if refusal is None else str(refusal)
        except (ForwardedProposalDroppedError, ProposalDroppedError, ReadDroppedError) as error:
            answer.error = f"dropped: {error.reason.name}"
        except PeerNotFoundError as error:
            answer.error = f"peer not found: {error}"
        except StepError as error:
            answer.error = f"refused: {error}"
        return self._shown(answer)

    def _shown(self, answer: Answer) -> Answer:
        status = self._raw.basic_status()
        answer.has_ready = self._raw.has_ready()
        answer.role = int(status.soft_state.role)
        answer.lead = status.soft_state.leader
        state = status.hard_state
        answer.term, answer.vote, answer.commit = state.term, state.vote, state.commit
        answer.applied = status.applied
        answer.last = self._storage.last_index()
        answer.append_work, answer.apply_work = len(self._append), len(self._apply)
        return answer

    def suspects(self) -> str:
        """Return the node's report of a suspected lost or foreign log. It is empty in a healthy group."""
        anomalies = self._raw.basic_status().anomalies
        return anomalies.log_loss_suspected or anomalies.foreign_log_suspected

    def log(self) -> list[Entry]:
        first, last = self._storage.first_index(), self._storage.last_index()
        return self._storage.entries(first, last + 1, NO_LIMIT) if first <= last else []
