"""SimNode: runs the steps of `ready_driver` with delays between them, during which messages can arrive.

A node may crash between any two steps, pause for a while, or pass a storage thread's response to the core twice.
"""

from __future__ import annotations

from random import Random

from pyraft import (
    AbortedRead,
    BasicStatus,
    ConfChangeError,
    Config,
    ForwardedProposalDroppedError,
    NodeFailedError,
    ReadState,
    Ready,
    Role,
    SnapshotStatus,
    StepError,
)
from raftpb.enums import ENTRY_NORMAL, MSG_APP_RESP, MSG_PROP
from raftpb.message import LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, Entry, Message, Snapshot
from rafttest.seeds.violation import Violation
from rafttest.sim.core.checker import oracle
from rafttest.sim.core.checker.coverage import Coverage
from rafttest.sim.core.cluster.disk import READ, CheckedReads, SimDisk, SimDiskError
from rafttest.sim.core.cluster.ready_driver import ReadyDriver
from rafttest.sim.core.cluster.state_machine import decode
from rafttest.sim.core.context import Context, describe
from rafttest.sim.core.options import config_of
from rafttest.sim.core.schedule import TICK, Action

_PROGRESS_EVERY = 16
_REFUSAL_EVERY = 8


class SimNode(ReadyDriver):
    """A simulated node. The seed determines its timing, its faults and its random numbers."""

    def __init__(self, sim: Context, id: int, disk: SimDisk) -> None:
        super().__init__(id, disk, sim.checker)
        self.sim = sim
        self.is_lost = False
        """True if the node will never run again: its log is damaged, it was replaced, or it never started."""
        self.awaits_snapshot = False
        """True if the node stays down until `snapshot_start` gives it a snapshot, or the faults end."""
        self.paused_until = 0
        self.missed_ticks = 0
        self.waiting: set[bytes] = set()
        self._touched = 0
        self.random = Random(f"{sim.options.seed} node {id}")
        rates = sim.options.tick_rates
        self._tick_moments = int(TICK / rates[id - 1]) if id <= len(rates) else TICK
        self.start()
        sim.schedule.after(self.random.randrange(1, TICK), self._tick)

    # -- starting and crashing

    def start(self) -> None:
        """Start the node from the contents of its disk."""
        sim = self.sim
        self.load_disk()
        self.is_work_due = False
        self.machine = sim.machines.at(self.state)
        self.waiting.clear()
        self.reads_waiting: list[tuple[int, bytes]] = []
        self.started = sim.schedule.now
        self.coverage = Coverage(sim, self)
        sim.note(f"start {self.id}")
        sim.count("starts")
        try:
            self.start_core(self._new_config())
        except SimDiskError as error:
            self.fail(error, has_core=False)
            return
        self.settle()

    def _new_config(self) -> Config:
        sim, o = self.sim, self.sim.options
        may_fail = "read_fails" in o.intervals or o.fail_io[0] == self.id
        storage = CheckedReads(self.disk) if may_fail and not sim.is_calm else self.disk.cache
        has_own = self.id <= len(o.own_knobs) and not sim.is_calm
        knobs = o.own_knobs[self.id - 1] if has_own else (o.pre_vote, o.check_quorum)
        self.has_check_quorum = knobs[1]
        return config_of(o, self.id, storage, Random(self.random.randrange(1 << 32)), knobs, sim.is_calm)

    def is_writing(self) -> bool:
        return bool(self.append_work)

    def asking_for_read(self) -> None:
        self.coverage.asking_for_read()

    def crash(self) -> None:
        """Stop the node immediately, and schedule a restart after a random delay."""
        sim = self.sim
        self.coverage.crashing()
        self.is_up = False
        self.paused_until = 0
        lost = self.disk.crash(sim.options.kept, self.random)
        sim.network.streams.forget(self.id)
        sim.note(f"crash {self.id} lost={lost}")
        sim.count("crashes")
        sim.count("crashes that lost writes", int(lost > 0))
        sim.count("tails cut off at a start", int(self.disk.is_repaired))
        sim.count("all nodes down", int(not sim.up()))
        down = self.random.randrange(1, 4 * sim.options.election_tick * TICK)
        sim.schedule.after(down, self.restart)

    def lose(self, why: str) -> None:
        """Stop the node permanently."""
        self.sim.note(f"lose {self.id} {why}")
        self.sim.count(f"nodes lost: {why}")
        self.is_lost = True
        if self.is_up:
            self.crash()

    def fail(self, error: SimDiskError, has_core: bool = True) -> None:
        """Crash because the disk has failed. The node sends and acknowledges nothing until it restarts from disk."""
        self.sim.note(f"fail {self.id} {error.access}")
        self.sim.count(f"nodes whose disk failed at a {error.access}")
        if error.access == READ and has_core:
            self._demand_dead()
        self.crash()

    def heal(self) -> None:
        """End this node's faults, and restart it if it is down.

        A node that ran with different options is restarted with the common ones. A node whose disk failure went
        unnoticed, because `status` hides the error, is restarted now instead of at some later time.
        """
        self.disk.broken, self.disk.fail_at = "", 0
        self.awaits_snapshot = False
        self.paused_until = min(self.paused_until, self.sim.schedule.now)
        options = self.sim.options
        if self.is_up and (options.own_knobs or self.id in options.older_nodes or self.disk.has_failed):
            self.crash()
        self.restart()

    def restart(self) -> None:
        """Start the node, unless it is already running, permanently lost, or waiting for a snapshot."""
        if not self.is_up and not self.is_lost and not self.awaits_snapshot:
            self.start()

    def crashes_here(self, where: str) -> bool:
        sim = self.sim
        rate = sim.options.crash_between
        if sim.is_calm or rate == 0 or self.random.random() >= rate:
            return False
        sim.count(f"crashes {where}")
        self.crash()
        return True

    def _demand_dead(self) -> None:
        """Check D8: after a Storage failure, calls to the core must raise NodeFailedError."""
        for call in (self.raw.has_ready, self.raw.ready, self.raw.tick, self.raw.campaign, self.raw.export_state):
            try:
                call()
            except NodeFailedError:
                continue
            raise Violation("D8", f"node {self.id} goes on after its disk failed: {call}")

    # -- pauses and time

    def is_paused(self) -> bool:
        return self.paused_until > self.sim.schedule.now

    def wait_for_end_of_pause(self, action: Action) -> None:
        self.sim.schedule.after(self.paused_until - self.sim.schedule.now, action)

    def later(self, moments: int, action: Action) -> None:
        """Run `action` after `moments`, or after any pause then in progress. Skip it if the node has crashed."""
        boot = self.boot

        def happen() -> None:
            if self.boot == boot and self.is_up:
                if self.is_paused():
                    self.wait_for_end_of_pause(happen)
                else:
                    action()

        self.sim.schedule.after(moments, happen)

    def duration(self, most: int) -> int:
        """Return a random duration for a step that normally takes up to `most` moments. A slowed node takes longer."""
        if self.sim.is_calm:
            return self.random.randrange(1, 3)
        moments, slow = self.random.randrange(1, 1 + most), self.sim.network.slow
        if not slow:
            return moments
        # Cap the duration, so that work begun during the faults ends soon after them.
        most = 4 * self.sim.options.election_tick * TICK
        return min(moments * slow.get(self.id, 1), max(moments, most))

    def _tick(self) -> None:
        sim = self.sim
        sim.schedule.after(TICK if sim.is_calm else self._tick_moments, self._tick)
        if not self.is_up or (sim.is_led and self.id not in sim.members()):
            return
        if sim.is_calm and not oracle.is_voter(self.conf, self.id) and self._leads():
            return  # Without step_down_on_removal, a removed leader keeps leading until the application stops it.
        if self.is_paused():
            self.missed_ticks += 1
            return
        count = 1 + (self.missed_ticks if sim.options.ticks_come_late else 0)
        self.missed_ticks = 0
        sim.note(f"tick {self.id} {count}")
        sim.checker.ticked(self.id, count)
        led_in = sim.checker.lives[self.id].term if self._leads() else 0
        last_before = self.raw.basic_status().last_index if led_in else 0
        self.raw.tick(count)
        self.settle()
        if led_in:
            self.coverage.ticked(led_in, last_before)

    # -- messages

    def receive(self, m: Message, sent: int = 0) -> None:
        """Receive a message from the network. `sent` is the time at which it was sent."""
        sim = self.sim
        sim.note(f"deliver {describe(m)}", m)
        if m.term and m.term < sim.checker.lives[self.id].term:
            sim.count("messages of an old term")
        self._touched += 1
        look_again = self.coverage.arriving(m, sent)
        error = self.step(m, compares=self._touched % _REFUSAL_EVERY == 0)
        if error is None:
            self.coverage.arrived(m)
            sim.count("proposals forwarded", int(m.type is MSG_PROP))
        elif isinstance(error, ForwardedProposalDroppedError):
            sim.count(f"forwarded proposals dropped: {error.reason.name}")
        else:
            sim.count("messages refused")
            sim.count("messages for somebody else refused", int(m.to != self.id))
            if sim.observer is not None:
                sim.observer.refused(error)
        if look_again is not None:
            look_again()
        self.settle()
        if m.type is MSG_APP_RESP and self._touched % _PROGRESS_EVERY == 0:
            self._show_progress()

    def hear_of_snapshot(self, to: int, arrived: bool) -> None:
        """Report to the core whether a snapshot has arrived."""
        if self.is_up:
            self.raw.report_snapshot(to, SnapshotStatus.SnapshotFinish if arrived else SnapshotStatus.SnapshotFailure)
            self.settle()

    def hear_unreachable(self, to: int) -> None:
        """Report to the core that a message to `to` could not be delivered."""
        if self.is_up:
            self.raw.report_unreachable(to)
            self.coverage.unreachable(to)
            self.settle()

    def transmit(self, m: Message) -> None:
        self.coverage.leaving(m)
        self.sim.count(m.type.name)
        self.sim.send(m)

    def settle(self) -> None:
        """After a call to the core, show the new state to the checker and schedule the handling of any Ready."""
        self.observe()
        if self.opened is None and not self.is_work_due and self.raw.has_ready():
            self.is_work_due = True
            self.later(self.random.randrange(1, 20), self._work)

    def show(self, status: BasicStatus) -> None:
        if self.sim.observer is not None:
            self.sim.observer.touched(self.id)
        self.coverage.observed(status)
        super().show(status)

    def show_election(self, status: BasicStatus) -> None:
        super().show_election(status)
        self.coverage.elected(status.commit)

    def _leads(self) -> bool:
        return self.sim.checker.lives[self.id].role is Role.StateLeader

    def _show_progress(self) -> None:
        if self._leads():
            self.sim.checker.progress_seen(self.id, self.raw.status())
            self.coverage.windows()

    # -- Ready

    def _work(self) -> None:
        self.is_work_due = False
        if self.opened is not None or not self.raw.has_ready():
            return
        sim, ready = self.sim, self.raw.ready()
        sim.note(
            f"ready {self.id} entries={len(ready.entries)} committed={len(ready.committed_entries)} "
            f"messages={len(ready.messages)} state={ready.hard_state}"
        )
        self.coverage.ready(ready)
        self.open_ready(ready)
        if self.is_asynchronous or self.crashes_here("before the write is durable"):
            return
        is_slow = self.needs_sync and not sim.is_calm
        self.later(self.duration(sim.options.disk_delay if is_slow else 1), lambda: self._sync_and_send(ready))

    def _sync_and_send(self, ready: Ready) -> None:
        self.sync_ready(ready)
        if self.crashes_here("before sending"):
            return
        self.send_ready(ready)
        if self.crashes_here("after sending"):
            return
        delay = self.sim.options.apply_delay if ready.committed_entries else 1
        self.later(self.duration(delay), lambda: self.apply_ready(ready))

    def sync(self) -> None:
        super().sync()
        self.sim.note(f"sync {self.id}")

    def answer_read(self, read: ReadState) -> None:
        self.sim.count("reads answered")
        self.coverage.answered(read)
        self.sim.clients.confirm(self, read.context, read.index)

    def abort_read(self, read: AbortedRead) -> None:
        self.coverage.aborted(read)

    # -- the two storage threads

    def wake(self, thread: int) -> None:
        if thread == LOCAL_APPEND_THREAD:
            self.later(self.duration(self.sim.options.disk_delay), self.append_next)
        else:
            self.later(self.duration(self.sim.options.apply_delay), self.apply_next)

    def apply_next(self) -> None:
        entries = [entry for entry in self.apply_work[0].entries if entry.index > self.applied]
        if not self.sim.options.applies_in_parts or self.sim.is_calm or len(entries) < 2:
            super().apply_next()
        elif self._apply_all(entries[: self.random.randrange(1, len(entries))]):
            self.sim.count("entries left for later")
            self.wake(LOCAL_APPLY_THREAD)

    def hear(self, response: Message) -> None:
        self._answer(response)
        if not self.sim.is_calm and self.random.random() < self.sim.options.repeat_answers:
            self.later(self.random.randrange(1, 3 * TICK), lambda: self._repeat(response))

    def _answer(self, response: Message) -> None:
        try:
            self.raw.step_storage(response)
        except StepError:  # A removed node rejects its own vote or acknowledgement.
            self.sim.count("storage answers refused")
        self.observe()

    def _repeat(self, response: Message) -> None:
        self.sim.note(f"repeat {self.id} {describe(response)}")
        self.sim.count("storage answers repeated")
        self._answer(response)
        self.settle()

    # -- the application

    def install_snapshot(self, snapshot: Snapshot) -> None:
        self.sim.note(f"restore {self.id} {snapshot.metadata.index}")
        self.sim.count("snapshots installed")
        super().install_snapshot(snapshot)
        self.machine = self.sim.machines.at(self.state)
        self.sim.clients.serve(self)

    def apply_entry(self, entry: Entry) -> None:
        sim = self.sim
        sim.note(f"apply {self.id} {entry.index}")
        super().apply_entry(entry)
        if entry.type is ENTRY_NORMAL and (request := decode(entry.data)) is not None:
            if self.machine.take(request, entry.index):
                sim.checker.once.took_effect(self.id, entry.index, request.client, request.number)
            else:
                sim.count("requests recognised as repeated")
        if entry.data in self.waiting:
            self.waiting.discard(entry.data)
            sim.checker.acked.add(entry.data)
            sim.count("proposals acknowledged")
            sim.clients.acknowledge(entry.data)
        if self.reads_waiting:
            sim.clients.serve(self)

    def change_members(self, entry: Entry) -> None:
        overtaken = self.raw.export_state().log.unstable.snapshot is not None
        self.sim.count("membership changes applied while a snapshot waited", int(overtaken))
        before, led = self.conf, self._leads()
        waiting = self.raw.basic_status().pending_reads if led else 0
        try:
            super().change_members(entry)
        except ConfChangeError:
            self.sim.count("membership changes that were impossible")
            raise
        self.coverage.changed_members(entry, before, led)
        if led:
            released = waiting - self.raw.basic_status().pending_reads
            self.sim.count("reads released by a smaller quorum", max(0, released))

    def write_snapshot(self, behind: int) -> None:
        self.sim.note(f"snapshot {self.id} {self.applied} {behind}")
        self.sim.count("snapshots made")
        self.sim.machines.keep(self.state, self.machine)
        super().write_snapshot(behind)
        self.coverage.compacted()
