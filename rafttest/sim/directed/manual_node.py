"""Manual node: takes each step of `ready_driver` only when a test calls for it.

synchronous    ready: take a Ready and write it, unsynced · persist: sync it · send: its messages leave · apply: apply
               it and advance; each of them first does those before it
asynchronous   ready: messages leave, work is queued · persist: the oldest write, synced; its answers leave, and the
               node hears of it, at once or when somebody lets it `hear` · apply: the oldest application, likewise

A crash may come between any two.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Final, TypedDict

from pyraft import AbortedRead, BasicStatus, Config, MemoryStorage, ReadOnlyOption, ReadState, Ready, Role, StepError
from raftpb.message import Message
from rafttest.sim.core.checker.safety import Checker
from rafttest.sim.core.cluster.disk import SOME, SimDisk, copy_of
from rafttest.sim.core.cluster.ready_driver import Judge, ReadyDriver
from rafttest.sim.directed.mailbox import ScheduleError

_WRITTEN: Final = 1
_DURABLE: Final = 2
_SENT: Final = 3


class Knobs(TypedDict, total=False):
    """Knobs that a schedule may set for its nodes; see `pyraft.Config`, whose defaults hold for the rest."""

    election_tick: int
    heartbeat_tick: int
    async_storage_writes: bool
    max_size_per_msg: int
    max_committed_size_per_ready: int
    max_uncommitted_entries_size: int
    max_inflight_msgs: int
    max_inflight_bytes: int
    max_pending_reads: int
    max_entry_size: int
    batch_append: bool
    skip_bcast_commit: bool
    check_quorum: bool
    pre_vote: bool
    read_only_option: ReadOnlyOption
    disable_proposal_forwarding: bool
    disable_conf_change_validation: bool
    step_down_on_removal: bool
    persist_before_vote_request: bool
    promise_lease: bool
    lease_outlives_term: bool
    lease_survives_restart: bool
    lease_ends_with_transfer: bool
    bounded_lease: bool
    single_voter_reads_need_commit: bool
    strict_pre_votes: bool
    abort_reads_on_step_down: bool
    retry_lost_acks_at_heartbeat: bool
    back_off_retries: bool
    recheck_reads: bool
    retry_auto_leave: bool
    retry_transfer: bool


class _Exactly(Random):
    """Random numbers that are always the same, as far as that is in the range."""

    def __init__(self, number: int) -> None:
        super().__init__(0)
        self.number = number

    def randrange(self, start: int, stop: int | None = None, step: int = 1) -> int:
        return min(self.number, (start if stop is None else stop) - 1)


class ManualNode(ReadyDriver):
    """A node that does nothing by itself."""

    def __init__(
        self,
        id: int,
        disk: SimDisk,
        checker: Checker,
        config: Callable[[MemoryStorage], Config],
        send: Callable[[Message], None],
        judge: Judge,
    ) -> None:
        super().__init__(id, disk, checker, judge)
        self.answers: dict[bytes, int] = {}
        """Index of each read of this node that was answered."""
        self.aborted: list[AbortedRead] = []
        self._config = config
        self._send = send
        self.start()

    # -- starts and crashes

    def start(self) -> None:
        """Read the disk and run."""
        self.load_disk()
        self._stage = 0
        self.unheard: deque[Message] = deque()
        """Answers of its own storage threads, oldest first."""
        config = self._config(self.disk.cache)
        self.lets_forget = config.read_only_option is ReadOnlyOption.ReadOnlySafe
        self.start_core(config)
        self.observe()

    def crash(self, keep: int) -> int:
        """Stop, and keep the first `keep` records of those that are not synced; how many were lost."""
        self.is_up = False
        return self.disk.crash(SOME, _Exactly(keep))

    def replace_disk(self, durable: MemoryStorage) -> None:
        """Put a copy of `durable` on the disk of a node that is down; nothing that it promised counts."""
        self.disk.replace(copy_of(durable))
        self._checker.lost.add(self.id)
        self._checker.last_promise.pop(self.id, None)

    # -- messages and time

    def show(self, status: BasicStatus) -> None:
        super().show(status)
        if status.soft_state.role is Role.StateLeader:
            with self._judge:
                self._checker.progress_seen(self.id, self.raw.status())

    def receive(self, m: Message) -> StepError | None:
        """Take a message from the network; why it was refused, or None."""
        refusal = self.step(m)
        self.observe()
        return refusal

    def transmit(self, m: Message) -> None:
        self._send(m)

    def tick(self) -> None:
        """Pass a tick on this node's clock."""
        self._checker.ticked(self.id, 1)
        self.raw.tick()
        self.observe()

    # -- Ready

    def is_idle(self) -> bool:
        """True if nothing is half done, and there is nothing to do."""
        has_work = self.opened is not None or self.append_work or self.apply_work or self.unheard
        return not has_work and not self.raw.has_ready()

    def handle(self) -> None:
        """Do everything that is to be done."""
        while not self.is_idle():
            if not self.is_asynchronous:
                self.apply()
            elif self.raw.has_ready():
                self.ready()
            elif self.unheard:
                self.hear_all()
            elif self.append_work:
                self.persist()
            else:
                self.apply()

    def ready(self) -> Ready:
        """Take a Ready; see the module for what happens to it at once."""
        if self.opened is not None or not self.raw.has_ready():
            raise ScheduleError(f"node {self.id} has no Ready to hand out now")
        ready = self.raw.ready()
        self._stage = _WRITTEN
        self.open_ready(ready)
        return ready

    def answer_read(self, read: ReadState) -> None:
        self.answers[read.context] = read.index

    def abort_read(self, read: AbortedRead) -> None:
        self.aborted.append(read)

    def persist(self) -> None:
        """Make durable what was written; with asynchronous writes the node is yet to hear of it."""
        if not self.is_asynchronous:
            self._go_to(_DURABLE)
        elif not self.append_work:
            raise ScheduleError(f"node {self.id} has nothing to write")
        else:
            self.append_next()

    def hear(self, response: Message) -> None:
        self.unheard.append(response)

    def hear_all(self) -> None:
        """Report to the core all that its storage threads have answered."""
        while self.unheard:
            self.raw.step_storage(self.unheard.popleft())
            self.observe()

    def send(self) -> None:
        """Send the Ready's messages."""
        if self.is_asynchronous:
            raise ScheduleError("with asynchronous writes messages leave with ready(), answers with persist()")
        self._go_to(_SENT)

    def apply(self) -> None:
        """Apply what was handed out."""
        if not self.is_asynchronous:
            self.apply_ready(self._go_to(_SENT))
        elif not self.apply_work:
            raise ScheduleError(f"node {self.id} has nothing to apply")
        else:
            self.apply_next()

    def _go_to(self, stage: int) -> Ready:
        ready = self.opened if self.opened is not None else self.ready()
        if self._stage < _DURABLE:
            self._stage = _DURABLE
            self.sync_ready(ready)
        if self._stage < _SENT == stage:
            self._stage = _SENT
            self.send_ready(ready)
        return ready
