"""Simulation: one cluster of real hosts under one seed, and the parts that all its nodes share."""

from __future__ import annotations

import asyncio
import hashlib
from collections import defaultdict
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from contextvars import Context
from random import Random
from typing import Any, Final

from pyraft.host import Group, GroupOptions, Members
from rafttest.host_sim.application import Application, Ledger
from rafttest.host_sim.calls.world import OWN_TASK
from rafttest.host_sim.checker.feature_pairs import Meetings
from rafttest.host_sim.checker.history import History
from rafttest.host_sim.checker.installed import MembersHistory
from rafttest.host_sim.checker.leases import Leases
from rafttest.host_sim.checker.logs import Logs
from rafttest.host_sim.checker.reloads import Reloads
from rafttest.host_sim.observer import HostObserver
from rafttest.host_sim.options import Options
from rafttest.host_sim.slow.system import BusyLoop
from rafttest.seeds.violation import Violation
from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import Process

GROUP: Final = "main"
SIDE: Final = "side"
"""A second group that some seeds have from the start."""
_RECENT: Final = 400
_LONG_JOB_SECONDS: Final = 0.5
_LONG_WAIT_SECONDS: Final = 2.0
_ENCODING_DELAY_SECONDS: Final = 0.2


class Simulation:
    """See the module."""

    def __init__(self, options: Options, application: Application) -> None:
        self.options = options
        self.application = application
        self.random = Random(f"{options.seed} events")
        self.loop = BusyLoop(self._thread_seconds)
        self.loop.runs_jobs_in_parallel = True
        self.loop.job_delay = self._encoding_delay
        self.violation: Violation | None = None
        self.unchecked: list[str] = []
        self.last_machine: object = None
        """The state machine that the application has made last."""
        self.ended: asyncio.Future[None] = self.loop.create_future()
        """Done when the run is over, or a law was broken."""
        self.counts: dict[str, int] = {}
        self.events = 0
        self.recent: list[str] = []
        self.keeps_all = False
        self.observer: HostObserver | None = None
        self.logs = Logs(self.report)
        self.leases = Leases(self.report)
        self.members_histories: defaultdict[str, MembersHistory] = defaultdict(MembersHistory)
        self.histories: dict[str, History] = {}
        self.meetings = Meetings()
        self.reloads = Reloads(next((kind for kind in ("durable", "files") if kind in options.faults), "bytes"))
        self.applied_at: dict[str, list[float]] = {}
        """By group, when each request of its history was first applied."""
        self.used: set[GroupOptions] = set()
        """The options that any process has had."""
        self.election_seconds = 0.0
        """The longest election timeout of a process with workable options."""
        self.members = Members()
        """The members of the main group, as the node knows that has applied most."""
        self.is_calm = False
        """Faults are over."""
        self.loses_notes = True
        """In seeds with that fault; it is the last one to end."""
        self.leaders: dict[tuple[str, int], int] = {}
        """The leader of each term, by group."""
        self.mistaken: set[int] = set()
        """Nodes that were started by mistake, or from a directory that is not their own: nobody may listen to them."""
        self.contexts: set[bytes] = set()
        """Names under which somebody has asked to read."""
        self.numbers = 0
        """The number of the last request."""
        self.on_event: Callable[[int, str, str], None] = lambda *_: None
        """Is called with node, group and name of each event of a listener; faults aim at them."""
        self.on_snapshot: Callable[[int, str], None] = lambda *_: None
        """Is called with a node that has a new snapshot, and with `made` or `installed`."""
        self.on_transfer: Callable[[Group, int], None] = lambda *_: None
        """Is called with a member that begins a transfer of the leadership, and the target."""
        self.on_joint: Callable[[str, Members], None] = lambda *_: None
        """Is called with a group and its members when the first node has applied a joint configuration."""
        self._hash = hashlib.blake2b(digest_size=16)
        self._delays = Random(f"{options.seed} delays")
        self._waits = Random(f"{options.seed} waits")
        self._outside = Context()
        self.network = VirtualNetwork(self.loop, self._delays, self._latency, self.count)
        self.loop.network = self.network
        self.network.split = options.split
        self.network.no_descriptors = options.no_descriptors
        self.network.most_unsent = options.most_unsent

    def _latency(self, sender: int, to: int) -> float:
        if sender == to:
            return 0.0
        options = self.options
        return options.latency * (1.0 + options.jitter * self._delays.random())

    def _thread_seconds(self) -> float:
        if "threads" in self.options.faults and not self.is_calm and self._delays.random() < 0.02:
            self.count("jobs of threads that took long")
            self.loop.note_delay(_LONG_JOB_SECONDS)
            return _LONG_JOB_SECONDS * self._delays.random()
        return self.options.thread_seconds * self._delays.random()

    def _encoding_delay(self, executor: Executor | None) -> float:
        """Let requests pass between the capture of a user's state and its encoding, so that a missing copy shows."""
        is_encoding = getattr(executor, "_thread_name_prefix", "") == "making snapshots"
        if not is_encoding or self.is_calm or type(self.application) is Ledger:
            return 0.0
        self.count("snapshots that were encoded late")
        self.loop.note_delay(_ENCODING_DELAY_SECONDS)
        return _ENCODING_DELAY_SECONDS * self._delays.random()

    def wait_seconds(self) -> float | None:
        """Return how long a call of an `async def apply` waits; None if it does not even yield to the event loop."""
        random = self._waits
        if not self.is_calm and random.random() < 0.03:
            self.count("calls of apply that waited long")
            self.loop.note_delay(_LONG_WAIT_SECONDS)
            return _LONG_WAIT_SECONDS * random.random()
        short = 0.005 if self.is_calm else 0.1
        return random.choice((None, 0.0, 0.005 * random.random(), short * random.random()))

    # -- what happens

    def note(self, text: str) -> None:
        """Add an event to the trace."""
        if self.observer is not None:
            self.observer.noted(text)
        self.events += 1
        line = f"{self.loop.now:.6f} {text}\n"
        self._hash.update(line.encode())
        self.recent.append(line)
        if len(self.recent) > 2 * _RECENT and not self.keeps_all:
            del self.recent[:_RECENT]

    def count(self, what: str, many: int = 1) -> None:
        """Count a coverage point."""
        self.counts[what] = self.counts.get(what, 0) + many

    def meet(self, kind: str, group: str) -> None:
        """Take note that something of `feature_pairs.KINDS` happens in a group."""
        self.meetings.note(kind, group, self.loop.now)

    def report(self, law: str, detail: str) -> None:
        """End the run: a law is broken."""
        if self.violation is None:
            self.violation = Violation(law, detail)
            self.note(f"violation {law}")
            if not self.ended.done():
                self.ended.set_result(None)

    def note_unchecked(self, sentence: str) -> None:
        """Add something that the run could not compare to its result."""
        if sentence not in self.unchecked:
            self.unchecked.append(sentence)

    def trace_hash(self) -> str:
        """Return the hash of the trace, and of how much the loop had to do for it."""
        whole = self._hash.copy()
        whole.update(f"{self.loop.steps} {self.loop.now} {self._delays.random()}".encode())
        return whole.hexdigest()

    def lead(self, group: str, term: int, leader: int) -> None:
        """Somebody takes `leader` for the leader of `term`."""
        self.leases.note_leader(group, term)
        known = self.leaders.setdefault((group, term), leader)
        if known != leader:
            self.report("S1", f"nodes {known} and {leader} both lead term {term} of group {group}")

    def ask_to_read(self, context: bytes) -> None:
        """A process asks its leader under this name."""
        if context in self.contexts:
            self.report("H5", f"two questions were asked under the name {context.hex()}")
        self.contexts.add(context)

    def history(self, group: str) -> History:
        """Return the history of a group."""
        if group not in self.histories:
            self.histories[group] = History(self.report)
        return self.histories[group]

    def next_number(self) -> int:
        """Return a number that no other request has."""
        self.numbers += 1
        return self.numbers

    # -- time

    def later(self, seconds: float, call: Callable[[], object]) -> None:
        """Call something after a while, on behalf of nobody."""
        self.loop.call_later(seconds, call, context=self._outside.copy())

    def begin(self, work: Coroutine[Any, Any, None], process: Process | None = None) -> asyncio.Task[None]:
        """Let something go on beside, or in a process; what it raises ends the run."""
        context = self._outside if process is None else process.context
        task = context.copy().run(self.loop.create_task, work, name=OWN_TASK)
        task.add_done_callback(self._note_end, context=context.copy())
        return task

    def _note_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None and not self.ended.done():
            self.ended.set_exception(error)

    def soon(self, mean: float) -> float:
        """Return a random time with this mean, in seconds."""
        return min(self.random.expovariate(1.0 / mean), 4.0 * mean)
