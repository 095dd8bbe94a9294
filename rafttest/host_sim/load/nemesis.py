"""Nemesis: the part of the simulation that causes faults. Each kind happens independently of the others."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from dataclasses import replace
from random import Random

from pyraft.host import GroupError, HostError, LogError
from rafttest.host_sim.cluster.cluster import Cluster
from rafttest.host_sim.cluster.node import Node, NotUpError, ProcessDiedError
from rafttest.host_sim.load.clients import Clients
from rafttest.host_sim.load.operator import Operator
from rafttest.host_sim.options import draw_timing
from rafttest.host_sim.simulation import GROUP, SIDE


class Nemesis:
    """See the module."""

    def __init__(self, cluster: Cluster, operator: Operator) -> None:
        self._cluster = cluster
        self._operator = operator
        self._sim = cluster.sim
        self._random = cluster.sim.random
        self._side: tuple[int, ...] = ()
        """The founders of the second group."""
        self._causes: dict[str, Callable[[], None]] = {
            "crash": self._crash,
            "interrupt": self._interrupt,
            "power": self._lose_power,
            "blackout": self._black_out,
            "cut": self._cut,
            "break": self._break,
            "slow-disk": self._slow_disk,
            "full-disk": self._fail_disk,
            "no-space": self._fill_disk,
            "pause": self._pause,
            "move": self._move,
            "change": lambda: self._sim.begin(self._operator.change()),
            "transfer": lambda: self._sim.begin(self._transfer()),
            "snapshot": lambda: self._sim.begin(self._make_snapshot()),
            "group": lambda: self._sim.begin(self._change_groups()),
            "lose": self._lose,
            "timings": lambda: self._sim.begin(self._outlast_lease()),
            "stop": lambda: self._sim.begin(self._stop()),
        }

    def begin(self) -> None:
        """Cause faults until they are over."""
        if "mistake" in self._sim.options.faults and len(self._cluster.nodes) >= 3:
            self._mistake_founders()
        elif "notes" in self._sim.options.faults:  # most notes are about groups that share their hosts
            self._side = tuple(self._cluster.nodes)
            for node in self._cluster.nodes.values():
                node.groups[SIDE] = self._side
        for name, mean in self._sim.options.faults.items():
            if name in self._causes:
                self._sim.begin(self._go_on(name, mean))

    async def _go_on(self, name: str, mean: float) -> None:
        while True:
            await asyncio.sleep(self._sim.soon(mean))
            if self._sim.is_calm:
                return
            self._causes[name]()

    def _some_node(self) -> Node | None:
        up = self._cluster.up()
        return self._random.choice(up) if up else None

    # -- processes

    def _crash(self) -> None:
        """Kill a process: now, between two of its next steps, or in the midst of one."""
        node = self._some_node()
        if node is None or node.process is None:
            return
        where = self._random.random()
        if where < 0.2:
            node.kill()
        elif where < 0.6:
            node.process.doom_after_steps(self._random.randint(1, 60))
        else:
            node.process.doom_after_calls(self._random.randint(1, 10))
            self._sim.count("crashes in the midst of a step")

    def _interrupt(self) -> None:
        """Kill a process at one of its next steps with the files of a snapshot: it makes, sends or takes one."""
        node = self._some_node()
        if node is not None and node.process is not None and node.files is not None:
            node.process.loses_power = self._random.random() < 0.3
            node.files.calls_left = self._random.randint(0, 30)

    def _lose_power(self) -> None:
        node = self._some_node()
        if node is not None and node.process is not None:
            node.process.loses_power = True
            node.process.doom_after_steps(self._random.randint(1, 60))

    def _black_out(self) -> None:
        """Cut the power of all nodes at once."""
        self._sim.count("blackouts")
        for node in self._cluster.up():
            node.kill(loses_power=True)

    def _pause(self) -> None:
        """Let a process stand still for a while, as a virtual machine that is moved."""
        node = self._some_node()
        if node is not None and (process := node.process) is not None:
            self._sim.note(f"pause {node.id}")
            self._sim.count("processes paused")
            process.is_paused = True
            self._sim.later(self._sim.soon(0.5), lambda: self._sim.loop.resume(process))

    # -- the network

    def _cut(self) -> None:
        """Let nothing through in some directions for a while."""
        sim, random = self._sim, self._random
        ids = [node.id for node in self._cluster.up()]
        if len(ids) < 2:
            return
        some = set(random.sample(ids, random.randint(1, max(1, len(ids) // 2))))
        outwards = {(one, other) for one in some for other in ids if other not in some}
        inwards = {(other, one) for one, other in outwards}
        directions = random.choice((outwards | inwards, outwards, inwards))
        sim.count("one-way partitions", int(directions is outwards or directions is inwards))
        sim.note(f"cut {sorted(directions)}")
        sim.network.cut |= directions
        sim.later(sim.soon(0.8), lambda: sim.network.open(directions))

    async def _outlast_lease(self) -> None:
        """Let the voter with the longest lease lead, cut it off, write elsewhere, and read on it."""
        sim, clients = self._sim, Clients(self._cluster)

        def timeout_of(node: Node) -> float:
            tick_seconds, options = draw_timing(sim.options, node.id, node.lives)
            return tick_seconds * options.election_ticks

        voters = sorted((node for node in self._cluster.serving() if node.id in sim.members.voters), key=timeout_of)
        if len(voters) < 3:
            return
        fastest, slowest = voters[0], voters[-1]
        try:
            await slowest.ask(lambda host: host.groups[GROUP].transfer(slowest.id))
        except (HostError, NotUpError, ProcessDiedError, KeyError):
            return
        await asyncio.sleep(sim.soon(0.4))
        if sim.is_calm:
            return
        others = sorted(self._cluster.nodes.keys() - {slowest.id})
        directions = {pair for id in others for pair in ((id, slowest.id), (slowest.id, id))}
        sim.note(f"cut {sorted(directions)}")
        sim.count("leaders with the longest lease cut off")
        sim.network.cut |= directions
        sim.later(timeout_of(slowest), lambda: sim.network.open(directions))
        if await clients.propose(fastest):
            await clients.read(slowest)

    def _break(self) -> None:
        broken = self._sim.network.break_some(self._random.choice((0.2, 1.0)))
        self._sim.note(f"break {broken}")
        self._sim.count("connections broken", broken)

    # -- disks

    def _slow_disk(self) -> None:
        """Let every write of a node take long for a while."""
        node = self._some_node()
        if node is not None:
            disk = node.disk
            disk.slow_seconds = self._random.choice((0.05, 0.5, 2.0))
            self._sim.count("disks slowed down")
            self._sim.later(self._sim.soon(1.0), lambda: setattr(disk, "slow_seconds", 0.0))

    def _fail_disk(self) -> None:
        """Let one of the next writes of a node fail, of its log or of a durable state machine."""
        node = self._some_node()
        if node is not None:
            count = self._random.randint(0, 8)
            is_durable = "durable" in self._sim.options.faults
            if is_durable and Random(f"{node.id} {node.disk.opened} {count}").random() < 0.5:
                node.disk.refuses_state = True
            else:
                node.disk.fails_after = count

    def _fill_disk(self) -> None:
        """Let a node have no space for snapshots for a while, neither for its own nor for those that arrive."""
        node = self._some_node()
        if node is not None and (files := node.files) is not None:
            files.is_full = True
            self._sim.count("disks without space for snapshots")
            self._sim.later(self._sim.soon(1.0), lambda: setattr(files, "is_full", False))

    # -- operators, right and wrong

    def _move(self) -> None:
        """Give a node another address. The first one stays where it is, so that all find each other."""
        node = self._some_node()
        if node is not None and node.id != 1 and not node.is_mistaken:
            node.move(self._cluster.new_address())
            self._sim.note(f"move {node.id} {node.given.address}")
            self._sim.count("addresses changed")
            node.kill()

    async def _stop(self) -> None:
        """Stop a node in good order; it is started again."""
        node = self._random.choice(self._cluster.serving() or [None])
        if node is None:
            return
        try:
            await node.ask(lambda host: host.close())
        except (LogError, NotUpError, ProcessDiedError):
            return
        except RuntimeError:
            self._note_refused_state(node)
            return
        self._sim.count("nodes stopped in good order")
        node.kill()

    def _mistake_founders(self) -> None:
        """Start a founder with a list that is not that of the others; later, empty its directory and correct it."""
        sim, node = self._sim, self._random.choice(list(self._cluster.nodes.values()))
        right = node.given
        founders = dict(right.founders)
        other = self._random.choice(sorted(founders.keys() - {node.id}))
        if self._random.random() < 0.5:
            del founders[other]
        else:
            founders[other] = f"10.0.255.{other}:7000"
        sim.mistaken.add(node.id)
        node.give(replace(right, founders=founders))
        sim.count("founders started with another list")
        sim.note(f"mistake {node.id} {founders}")

        def correct() -> None:
            node.kill()
            sim.mistaken.discard(node.id)
            node.give(right)

        sim.later(sim.soon(1.0), correct)

    async def _transfer(self) -> None:
        node = self._random.choice(self._cluster.serving() or [None])
        voters = sorted(self._sim.members.voters)
        if node is None or not voters:
            return
        to = self._random.choice(voters)
        try:
            await node.ask(lambda host: host.groups[GROUP].transfer(to))
        except (HostError, NotUpError, ProcessDiedError, KeyError):
            return
        self._sim.count("leadership transferred")

    async def _make_snapshot(self) -> None:
        node = self._random.choice(self._cluster.serving() or [None])
        if node is None:
            return
        try:
            await node.ask(lambda host: host.groups[GROUP].snapshot(seconds=1.0))
        except (HostError, NotUpError, ProcessDiedError, KeyError):
            return
        self._sim.count("snapshots on demand")

    async def _change_groups(self) -> None:
        """Close a group on a node and open it again, or the same with a second one that comes and goes."""
        node = self._random.choice(self._cluster.serving() or [None])
        if node is None:
            return
        name = self._random.choice((GROUP, SIDE))
        is_destroyed = name == SIDE and name in node.groups and self._random.random() < 0.3
        if name == SIDE and name not in node.groups:
            self._side = self._side or tuple(sorted(self._sim.members.voters))
            if node.id not in self._side:
                return
            node.groups[name] = self._side
            self._sim.count("groups founded at run time")

        async def close_and_open(host: object) -> None:
            assert node.host is not None
            if is_destroyed:
                del node.groups[name]
                await node.host.destroy_group(name)
                self._sim.count("groups destroyed")
                return
            if name in node.host.groups:
                await node.close_group(name)
                self._sim.count("groups closed")
                await asyncio.sleep(self._sim.soon(0.2))
            await node.open_group(name)

        try:
            await node.ask(close_and_open)
        except (GroupError, NotUpError, ProcessDiedError, KeyError):  # KeyError: another call has ended it meanwhile
            return
        except RuntimeError:
            self._note_refused_state(node)

    def _note_refused_state(self, node: Node) -> None:
        """End a process whose durable state machine could not commit when it was closed: the next one applies the rest
        again. To be called for a RuntimeError, which is raised if the disk is not the reason.
        """
        if not node.disk.has_refused:
            raise RuntimeError("it has failed, and its disk has not")
        node.kill()

    def _lose(self) -> None:
        """Start a member with an empty directory, or with an old copy of its own: all others have to refuse it."""
        node = self._some_node()
        if node is None or node.id not in self._sim.members.voters or not self._cluster.can_spare_one():
            return
        if self._operator.may_change_something:  # with one less, the others may be no quorum
            return
        if "move" in self._sim.options.faults and node.id == 1:
            return
        if self._side == (node.id,):  # nobody else has the second group, and could refuse to found it again
            return
        others = [other for other in self._cluster.members() if other is not node]
        if any(_known(other, node.id)[0] != node.disk.directory for other in others):
            return
        for other in others:
            other.disk.sync()  # whom they know, they still know after a power cut
        self._sim.note(f"lose {node.id}")
        node.kill()
        self._sim.mistaken.add(node.id)
        known = min(_known(other, node.id)[1] for other in others)
        if node.backup is not None and known > node.backup.opened + 1:
            node.disk = node.backup
            node.starts_left = known - node.backup.opened - 1
            self._sim.count("old copies of a directory")
        else:
            node.disk = node.make_disk()
            self._sim.count("directories emptied")
        self._sim.logs.forget(node.id)
        self._sim.begin(self._operator.replace(node))


def _known(other: Node, id: int) -> tuple[int, int]:
    """Return the directory of node `id`, and how often it was opened, as the disk of `other` has it."""
    text = other.disk.nodes
    known = {row[0]: (row[3], row[4]) for row in json.loads(text)["nodes"]} if text else {}
    return known.get(id, (0, 0))
