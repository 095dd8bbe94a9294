"""The Hypothesis state machine. No draw depends on what the cluster does, because that depends on timing."""

import asyncio
import importlib.util
import logging
import os
import shutil
import tempfile
import time
from collections import Counter
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import ClassVar

from hypothesis import HealthCheck, Phase, reject, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from pyraft.host import Host, HostError, NewerVersionError, Versions
from pyraft.host.backup import save
from rafttest.host_sim.calls import ROWS, SiteEndedError

from .blocking import BLOCKING_ROWS
from .cluster import GROUP, PATIENCE_SECONDS, Cluster
from .machines import KINDS, Durable
from .nodes import LOGS, LOOK_SECONDS
from .offline import GOING_BACK, OPERATIONS, lose_state, restore

LOOPS = ("asyncio", "uvloop") if importlib.util.find_spec("uvloop") else ("asyncio",)
ALL_ROWS = (*ROWS, *BLOCKING_ROWS)
SETTINGS = settings(
    deadline=None,
    database=None,
    phases=[Phase.generate],  # a run cannot be repeated exactly, so it cannot be shrunk
    suppress_health_check=list(HealthCheck),
    report_multiple_bugs=False,
)
_LOAD = [row for row in ALL_ROWS if row.kind in ("load", "client")]
_OTHERS = [row for row in ALL_ROWS if row not in _LOAD]
_SEEDS = st.integers(0, 2**32)


def _new_directory():
    """In memory if there is room: a disk that others keep busy takes seconds for a sync, and a run then for ever."""
    memory = Path("/dev/shm")
    has_room = memory.is_dir() and os.access(memory, os.W_OK) and shutil.disk_usage(memory).free > 4 << 30
    return Path(tempfile.mkdtemp(prefix="pyraft-real-", dir=memory if has_room and Steps.in_memory else None)).resolve()


class _ToTrace(logging.Handler):
    def __init__(self, cluster):
        super().__init__()
        self._cluster = cluster

    def emit(self, record):
        self._cluster.note(f"log {self.format(record)}")


class Steps(RuleBasedStateMachine):
    """A cluster runs between the steps too, as far as it has threads. A failed run leaves its directory."""

    counts: ClassVar = Counter()
    """What all runs have done."""
    in_memory = True
    cluster = _runner = None

    @initialize(
        seed=_SEEDS,
        loop=st.sampled_from(LOOPS),
        size=st.sampled_from((3, 3, 1, 2, 4)),
        log=st.sampled_from(LOGS),
        machine=st.sampled_from(list(KINDS)),
        has_tls=st.booleans(),
        blocking_share=st.sampled_from((0.3, 0.0, 1.0)),
    )
    def found(self, seed, loop, **shape):
        if not seed:  # Hypothesis begins with its plainest example, which is the same for all of its seeds
            reject()
        self.cluster = Cluster(_new_directory(), seed, **shape)
        self.cluster.note(f"found {seed} {loop} {shape}")
        self._seeds = [seed]
        self._handler = _ToTrace(self.cluster)
        logging.getLogger("pyraft").addHandler(self._handler)
        self._start(loop)

    @rule(row=st.sampled_from(ALL_ROWS), seed=_SEEDS)
    def call(self, row, seed):
        """Begin one row, which goes on during the next steps."""
        self._play([row], seed, 1)

    @rule(seed=_SEEDS)
    def load(self, seed):
        """Write and read."""
        self._play(_LOAD, seed, 20)

    @rule(seed=_SEEDS)
    def call_many(self, seed):
        """Do many things at a time."""
        self._play(_LOAD, seed, 5)
        self._play(_OTHERS, seed, 8)
        self._play(_LOAD, seed, 5)

    @rule(seed=_SEEDS)
    def load_heavily(self, seed):
        """Write megabytes: connections fill up, and logs begin new files."""
        self.cluster.application.padding = 300_000
        self._play(_LOAD, seed, 25)
        self.cluster.application.padding = 0

    @rule(seed=_SEEDS)
    def switch_off(self, seed):
        """Close a node, let the others go on without it, and perhaps start it again."""
        random = self._random(seed)
        node = random.choice(list(self.cluster.nodes.values()))
        node.is_wanted = False
        self._play(_LOAD, seed, 30)

        async def switch_on():
            if node.id in self.cluster.nodes and random.random() < 0.7:
                self.cluster.switch_on(node)

        self._run(switch_on())

    @rule(seed=_SEEDS, loop=st.sampled_from(LOOPS))
    def operate_twice(self, seed, loop):
        """Make calls, and work on the directories."""
        for operation in self._random(seed).sample(OPERATIONS, 2):
            self.call_many(seed)
            self.operate(operation, seed, loop)

    @rule(operation=st.sampled_from(OPERATIONS), seed=_SEEDS, loop=st.sampled_from(LOOPS))
    def operate(self, operation, seed, loop):
        """Stop the cluster, work on its directories, and start it again: it has all that it had."""
        cluster = self.cluster
        self._run(cluster.settle())
        lengths = self._lengths()
        if operation is restore:
            self._run(self._ask(self._members()[0], lambda group: save(group, cluster.directory / "backup")))
        for node in self._members() if operation is lose_state else ():  # or the log would have everything
            self._run(self._ask(node, lambda group: group.snapshot()))
        self._stop()
        if operation not in GOING_BACK or self._lengths() == lengths:
            cluster.count(operation.__name__)
            try:
                operation(cluster, self._random(seed))
            except Exception as error:
                cluster.report("H15", f"{operation.__name__} has failed", error)
                self._check()
        self._start(loop)
        self._run(cluster.settle())

    @rule(seed=_SEEDS, loop=st.sampled_from(LOOPS))
    def go_back(self, seed, loop):
        """Raise the version of a durable state, and start a member with the program before: it must not open."""
        cluster = self.cluster
        if not issubclass(KINDS[cluster.machine], Durable):
            return
        self._run(cluster.settle())
        node = self._random(seed).choice(self._members())
        self._run(self._ask(node, lambda group: group.upgrade(2)))
        self._run(self._ask(node, lambda group: group.require_version(2)))
        self._run(self._ask(node, lambda group: group.snapshot()))  # so the upgrade is not applied again
        self._stop()
        cluster.count("go_back")
        asyncio.run(self._open_as_before(node))
        self._check()
        self._start(loop)

    async def _open_as_before(self, node):
        with closing(KINDS[self.cluster.machine](node.state_directory(GROUP))) as machine:
            machine.versions = Versions(newest=1)
            async with await Host.open(node.options()) as host:
                with suppress(NewerVersionError):
                    await host.open_group(GROUP, machine)
                    self.cluster.report("H4", f"node {node.id} opens version 2 with a program of version 1")

    def teardown(self):
        cluster = self.cluster
        if cluster is None:
            return
        try:
            if not cluster.broken:
                self._run(cluster.settle())
        finally:
            self._end()
        shutil.rmtree(cluster.directory)

    def _end(self):
        try:
            self._stop()
        finally:
            logging.getLogger("pyraft").removeHandler(self._handler)
            self.cluster.close()
            self.counts.update(self.cluster.counts)

    def _random(self, seed):
        """Return another generator at each call: Hypothesis likes to draw the same number again."""
        self._seeds.append(seed)
        return Random(str(self._seeds))

    def _lengths(self):
        return {name: len(history.applied) for name, history in self.cluster.histories.items()}

    def _members(self):
        return [self.cluster.nodes[id] for id in sorted(self.cluster.groups[GROUP].members.ids)]

    async def _ask(self, node, call):
        """On a slow machine there may be an election just now, or the node starts again."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            if (site := node.site) is not None and GROUP in site.handles:
                with suppress(HostError, SiteEndedError):
                    return await site.run(partial(call, site.handles[GROUP]))
            await asyncio.sleep(LOOK_SECONDS)
        return self.cluster.report("H10", f"node {node.id} makes no snapshot or backup")

    def _play(self, rows, seed, count):
        random = self._random(seed)
        for row in random.choices(rows, [row.weight for row in rows], k=count):
            self._run(self.cluster.play(row, random.getrandbits(32), random.choice((0.0, 0.005, 0.03))))

    def _start(self, loop):
        factory = importlib.import_module("uvloop").new_event_loop if loop == "uvloop" else asyncio.SelectorEventLoop
        self._runner = asyncio.Runner(loop_factory=factory)
        self._run(self.cluster.start())

    def _stop(self):
        if self._runner is not None:
            try:
                self._runner.run(self.cluster.stop())
            finally:
                runner, self._runner = self._runner, None
                runner.close()
        self._check()

    def _run(self, work):
        self._runner.run(work)
        self._check()

    def _check(self):
        cluster = self.cluster
        if cluster.broken:
            (cluster.directory / "trace").write_text("\n".join([*cluster.trace, *cluster.broken]))
            raise AssertionError(f"{cluster.broken[0]}\nThe events and the nodes' data are in {cluster.directory}")
