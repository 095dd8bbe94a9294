"""The nodes together, while they run: drawn calls, and the invariants at the end of a run."""

import asyncio
import math
import os
import threading
import time
import traceback
from collections import Counter
from contextlib import suppress
from random import Random

import trustme

from pyraft.host import Credential, HostError, Secret, TlsFiles
from rafttest.host_sim.calls import Choices, SiteEndedError, World, play, serves
from rafttest.host_sim.calls.world import OWN_TASK

from .machines import Chain
from .nodes import LOGS, LOOK_SECONDS, Node, open_files

GROUP = "main"
PATIENCE_SECONDS = 180.0
"""For all that must happen. It is never waited for unless an invariant is broken, so it may be far more than enough."""
LEAVING_SECONDS = 60.0
"""For threads that have no more work, and for sockets that were closed, to go."""
_ELECTIONS = 5
"""After so many elections without a fault, the election timeout is too short for this machine."""


class _Locked:
    """An object whose methods several threads may call."""

    def __init__(self, inner, lock):
        self._inner, self._lock = inner, lock

    def __getattr__(self, name):
        found = getattr(self._inner, name)

        def locked(*arguments):
            with self._lock:
                return found(*arguments)

        return locked if callable(found) else found


class Cluster(World):
    """Real hosts in this process."""

    longest_seconds = slack_seconds = PATIENCE_SECONDS

    def __init__(self, directory, seed, *, size, log, machine, has_tls, blocking_share):
        super().__init__(Chain(), GROUP, range(1, size + 1))
        self.directory, self.machine, self.blocking_share = directory, machine, blocking_share
        self.random = Random(seed)
        self.thread, self.lock = threading.current_thread(), threading.RLock()
        self.broken, self.trace, self.counts = [], [], Counter()
        self.is_calm = False
        """No drawn calls are made, and nodes start with options with which they must serve."""
        self.speed = 4.0
        """Ticks come so many times as often as in the simulator."""
        self.lost = set()
        """Groups that a recovery has left behind."""
        self._authority = trustme.CA() if has_tls else None
        self._secret = Secret(Random(seed).randbytes(32).hex()) if has_tls and seed % 2 else None
        self.client_tls = self.tls("client")
        self.all_nodes = [Node(self, id, log) for id in range(1, size + 1)]
        self.nodes = {node.id: node for node in self.all_nodes}
        """Those that are not retired."""
        self.founders = {id: node.address for id, node in self.nodes.items()}
        self._lives, self._calls = {}, set()

    def tls(self, name):
        if self._authority is None:
            return None
        if self._secret is not None:
            return Credential(self._secret.credential()) if name == "client" else self._secret
        certificate, authority = self.directory / f"{name}.pem", self.directory / "authority.pem"
        if not authority.exists():
            self._authority.cert_pem.write_to_path(authority)
        if not certificate.exists():
            self._authority.issue_cert(name).private_key_and_cert_chain_pem.write_to_path(certificate)
        return TlsFiles(certificate, certificate, authority)

    # -- as World

    def sites(self):
        sites = [node.site for node in self.nodes.values()]
        return [site for site in sites if site is not None and not site.has_ended.is_set()]

    def add_node(self):
        node = Node(self, len(self.all_nodes) + 1, self.random.choice(LOGS))
        self.all_nodes.append(node)
        self.nodes[node.id] = node
        return node

    def new_node(self):
        node = self.add_node()
        self.switch_on(node)
        return node.id, node.address

    def retire(self, id):
        if id in self.nodes:
            self.note(f"retire {id}")
            self.nodes.pop(id).is_wanted = False

    def report(self, invariant, detail, error=None):
        self.note(f"BROKEN {invariant}")
        self.broken.append(f"{invariant}: {detail}\n{''.join(traceback.format_exception(error)) if error else ''}")

    def count(self, what, many=1):
        self.counts[what] += many

    def note(self, text):
        self.trace.append(f"{time.monotonic():.3f} {text}")

    def now(self):
        return time.monotonic()

    def history(self, group):
        with self.lock:
            return _Locked(super().history(group), self.lock)

    def next_number(self):
        with self.lock:
            return super().next_number()

    def take_exception(self, loop, context):
        self.report("H8", f"the event loop gets: {context['message']}", context.get("exception"))

    # -- a run

    def _spawn(self, work, tasks):
        def end(task):
            tasks.discard(task)
            if not task.cancelled() and task.exception() is not None:
                self.report("H8", "a task of the test has failed", task.exception())

        task = asyncio.create_task(work, name=OWN_TASK)
        task.add_done_callback(end)
        tasks.add(task)
        return task

    def switch_on(self, node):
        node.is_wanted = True
        if node not in self._lives or self._lives[node].done():
            self._lives[node] = self._spawn(node.live(), set())

    async def start(self):
        """Start all nodes, on an event loop that has run nothing yet."""
        asyncio.get_running_loop().set_exception_handler(self.take_exception)
        self._threads, self._files = set(threading.enumerate()), open_files()
        for node in self.nodes.values():
            self.switch_on(node)
        await self.until(lambda: len(self.sites()) == len(self.nodes), "H10", lambda: "a node does not start")

    async def play(self, row, seed, seconds):
        """Begin the calls of a row, and wait for their end for at most `seconds`."""
        self.is_calm = False
        self.note(f"play {row} {seed}")
        self.count("rows")
        await asyncio.wait([self._spawn(play(self, row, Choices.of(Random(seed))), self._calls)], timeout=seconds)

    async def until(self, condition, invariant, describe, seconds=None):
        """Wait for `condition`, unless an invariant is broken."""
        deadline = time.monotonic() + (seconds or PATIENCE_SECONDS)
        while not (self.broken or condition()):
            if time.monotonic() > deadline:
                self.report(invariant, describe())
            await asyncio.sleep(LOOK_SECONDS)

    async def settle(self):
        """Start all nodes, and wait until all calls have ended, every member serves, and the members are equal."""
        self.note("settle")
        self.is_calm = True
        while self._calls and not self.broken:  # each call has a limit of its own
            for node in self.nodes.values():
                self.switch_on(node)
            await asyncio.sleep(LOOK_SECONDS)
        deadline = time.monotonic() + PATIENCE_SECONDS
        for name in self.owed():
            served, term = set(), 0
            while not (self.broken or await self._is_well(name, served)):
                if time.monotonic() > deadline:
                    self.report("H10", f"group {name} is served by {served} alone:\n{self.describe(name)}")
                term = term or self._term(name)
                if self.speed > 0.5 and self._term(name) > term + _ELECTIONS:
                    self.speed, term = self.speed / 2, self._term(name)  # the nodes start again
                    deadline = time.monotonic() + PATIENCE_SECONDS
                    self.count("times that the machine was too slow for the ticks")
                for node in self.nodes.values():
                    self.switch_on(node)
                await asyncio.sleep(LOOK_SECONDS)
        self.count("times settled")

    def _term(self, name):
        return max((site.handles[name].term for site in self.sites() if name in site.handles), default=0)

    def owed(self):
        """Return the groups that must serve: no member has destroyed them."""
        return [
            name
            for name, facts in self.groups.items()
            if name not in self.lost and facts.needed.isdisjoint(facts.destroyed)
        ]

    async def _is_well(self, name, served):
        facts = self.groups[name]
        members = facts.members
        sites = [site for site in self.sites() if site.id in members.ids and site.settings.is_workable]
        if not members.ids or members.goal is not None or members.is_joint or len(sites) < len(members.ids):
            return False
        for site in [None, *sites]:
            who = site.id if site else "a client"
            if who not in served and not await serves(self, name, site):
                return False
            served.add(who)
        states = [await self._state_of(site, name) for site in sites]
        applied = self.history(name).applied
        if facts.members != members or any(state is None or state[0] != len(applied) for state in states):
            return False
        if any(state != states[0] for state in states) or states[0][1] != applied[-1].reply:
            self.report("H7", f"the members of {name} have applied the same, and differ: {states!s:.2000}")
        return True

    async def _state_of(self, site, name):
        async def look():
            with suppress(KeyError, HostError):
                group = site.host.groups[name]
                await group.read(max_age=math.inf)
                if (machine := site.machine(name)) is not None and not group.closed:
                    return (*machine.head(), machine.items())
            return None

        with suppress(SiteEndedError):
            return await site.run(look)

    def describe(self, name):
        lines = [f"{len(self.history(name).applied)} requests; {vars(self.groups[name])}"]
        for site in self.sites():
            group = site.host.groups.get(name)
            peers = {id: peer.problem for id, peer in site.host.peers().items() if peer.problem}
            lines.append(f"node {site.id}: {group.status() if group else 'not open'}; peers {peers}")
        return "\n".join(lines)

    async def stop(self):
        """Close all hosts. Nothing of them may be left."""
        self.note("stop")
        for node in self.all_nodes:
            node.is_wanted = False
        if self._lives and (await asyncio.wait(self._lives.values(), timeout=PATIENCE_SECONDS))[1]:
            self.report("H15", f"a host does not close: {self._tasks(own=False)}")
        self._lives.clear()
        await self.until(lambda: not self._tasks(own=True), "H15", lambda: f"calls go on: {self._tasks(own=True)}")
        if tasks := self._tasks(own=False):
            self.report("H18", f"all hosts and clients are closed, and tasks are left: {tasks}")
        await asyncio.get_running_loop().shutdown_default_executor()
        await self.until(
            lambda: not self._left(), "H18", lambda: f"all is closed, and left are: {self._left()}", LEAVING_SECONDS
        )

    def _tasks(self, own):
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        return [task for task in tasks if (task.get_name() == OWN_TASK) == own]

    def _left(self):
        reserved = [one for node in self.all_nodes for one in node.ports.reserved if one.fileno() >= 0]
        known = self._files | {f"socket:[{os.fstat(one.fileno()).st_ino}]" for one in reserved}
        files = [name for name in open_files() - known if name.startswith(("socket:", str(self.directory)))]
        return [*(set(threading.enumerate()) - self._threads), *files]

    def close(self):
        for node in self.all_nodes:
            for reservation in node.ports.reserved:
                reservation.close()
