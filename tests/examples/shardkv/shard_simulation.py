"""A sharded store in one process, by seed: the real state machines and the real `Carrier`, with no host and no I/O.

A group is its state machine, and its log the order in which requests reach it. Requests of movers, clients and
operators are under way until the seed delivers them: late, twice, or after their sender has crashed. A client sends
each request to whatever group the seed says. All effects have an order, so a plain dict knows what each reply has to
be.

Invariants at each delivery: every reply is what the dict says, and a repeated request gets the first one (sessions);
a slot runs in one group at most; it runs at its owner unless it is moving; versions never fall. At the end, once faults
have stopped: all moves end; each slot is where the map says, with what the dict has, and nowhere else; late copies of
everything that was ever sent change nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Coroutine, Generator
from dataclasses import dataclass, field
from random import Random
from typing import Any

from examples.shardkv.meta.cluster_map import ClusterMap
from examples.shardkv.meta.machine import Meta
from examples.shardkv.moves.carry import Carrier
from examples.shardkv.shard.commands import Code, Kind, Operation, Order, Reply, Step, decode_command
from examples.shardkv.shard.machine import Shard
from examples.shardkv.shard.questions import answer, ask_value
from examples.shardkv.shard.slot import SlotStatus
from examples.shardkv.slots import META, slot_of
from pyraft.host import Request

SLOTS = 2
KEYS = [key for key in (b"k%d" % number for number in range(6000)) if slot_of(key) < SLOTS][:6]
ENOUGH = 200
"""Steps after which all moves have ended, if nothing fails any more."""
REFUSALS = {Code.MOVED, Code.MIGRATING, Code.IMPORTING, Code.NOT_HERE}


class ViolationError(AssertionError):
    """An invariant does not hold."""


class LostError(Exception):
    """What a sender gets whose request may have been lost."""


@dataclass(eq=False)
class Call:
    """A request under way to a group; whoever awaits it goes on with the reply."""

    group: int
    data: bytes
    is_question: bool = False
    waiter: Mover | None = None

    def __await__(self) -> Generator[Call, bytes, bytes]:
        return (yield self)


class Ways:
    """`Groups` whose requests wait for the simulation."""

    async def propose(self, group: int, command: bytes) -> bytes:
        return await Call(group, command)

    async def ask(self, group: int, question: bytes) -> bytes:
        return await Call(group, question, is_question=True)


@dataclass(eq=False)
class Mover:
    """Somebody who carries out one move, by a map that may be old."""

    slot: int
    task: Coroutine[Any, Any, None]


@dataclass(eq=False)
class Client:
    """A client with a session in each slot, and one request at a time. `sessions`: by slot; `number`: the last."""

    sessions: dict[int, int] = field(default_factory=dict)
    number: int = 0
    asked: Operation | None = None


class Simulation:
    """One run; `seen` counts what happened."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.seen: Counter[str] = Counter()
        self.meta = Meta()
        self.meta.map = ClusterMap(owners=(META,) * SLOTS, nodes={1: "host:1"})
        self.shards: dict[int, Shard] = {}
        self.under_way: list[Call] = []
        self.sent: list[Call] = []
        self.movers: list[Mover] = []
        self.clients = [Client() for _ in range(2)]
        self.pairs: dict[bytes, bytes] = {}
        self.replies: dict[tuple[int, int, int], Reply] = {}
        """The first reply to each request, by slot, session and number."""
        self.opened: set[tuple[int, int]] = set()
        self.deliver(Call(META, b"0 join 1 1 1"))

    # -- what may happen

    def run(self, steps: int) -> None:
        """Let `steps` things happen, then end all faults and check what is left."""
        happenings = (
            [self.deliver_one] * 12 + [self.ask_something] * 4 + [self.start_mover] * 2
            + [self.crash_mover, self.read_something, self.change_map, self.restart_group]
        )  # fmt: skip
        for _ in range(steps):
            self.rng.choice(happenings)()
        self.settle()

    def deliver_one(self) -> None:
        """Deliver some request; lose the reply, or keep a copy of the request, now and then."""
        if not self.under_way:
            return
        call = self.under_way.pop(self.rng.randrange(len(self.under_way)))
        luck = self.rng.random()
        if luck < 0.2:
            self.under_way.append(Call(call.group, call.data, call.is_question))
        reply = self.deliver(call)
        if call.waiter is not None and call.waiter in self.movers:
            self.resume(call.waiter, reply if luck < 0.95 else None)

    def start_mover(self) -> None:
        """Let somebody carry out a move; others may be at it."""
        moves = self.meta.map.moves
        if not moves or len(self.movers) > 3:
            return
        slot = self.rng.choice(sorted(moves))
        self.seen["two movers"] += any(mover.slot == slot for mover in self.movers)
        move = moves[slot]

        def is_cancelled() -> bool:
            now = self.meta.map.moves.get(slot)
            return now is not None and now.number == move.number and now.is_cancelled

        carrier = Carrier(Ways(), slot, self.meta.map.owners[slot], move)
        mover = Mover(slot, carrier.run(is_cancelled))
        self.movers.append(mover)
        self.resume(mover, b"", is_first=True)

    def resume(self, mover: Mover, reply: bytes | None, is_first: bool = False) -> None:
        """Let a mover go on with a reply, or without one, until it sends the next request."""
        try:
            if reply is None:
                mover.task.throw(LostError())
            call = mover.task.send(None if is_first else reply)
        except (StopIteration, LostError):
            self.movers.remove(mover)
            return
        call.waiter = mover
        self.under_way.append(call)
        self.sent.append(call)

    def crash_mover(self) -> None:
        """End a mover; what it has sent stays under way."""
        if self.movers:
            mover = self.movers.pop(self.rng.randrange(len(self.movers)))
            for call in self.under_way:
                if call.waiter is mover and call.group != META and not call.is_question:
                    order = decode_command(call.data)
                    self.seen[f"crash at {order.step.name}" if isinstance(order, Order) else "crash"] += 1
            mover.task.close()

    def change_map(self) -> None:
        """Let an operator ask for something, sensible or not."""
        groups = sorted(self.meta.map.groups)
        slot, group = self.rng.randrange(SLOTS), self.rng.choice(groups)
        wishes = [b"move %d %d" % (slot, group)] * 6 + [b"cancel %d" % slot] * 2 + [b"rebalance"]
        wishes += [b"leave %d" % group] if len(groups) > 2 else [b"join 1"]
        self.deliver(Call(META, b"0 " + self.rng.choice(wishes)))

    def restart_group(self) -> None:
        """Let a group go on from a snapshot of its state."""
        if self.shards:
            number = self.rng.choice(sorted(self.shards))
            old, new = self.shards[number], Shard()
            new.install(old.capture()())
            if new.digest() != old.digest() or new.size() != old.size():
                raise ViolationError("a snapshot has another state")
            self.shards[number] = new

    def ask_something(self) -> None:
        """Let a client send a request, or the same one again, to any group."""
        client = self.rng.choice(self.clients)
        if client.asked is None:
            key = self.rng.choice(KEYS)
            session = client.sessions.get(slot_of(key), 0)
            client.number += 1
            kind = self.rng.choice([Kind.PUT, Kind.DELETE, Kind.ADD, Kind.APPEND]) if session else Kind.OPEN
            value = b"%d" % self.rng.randrange(1, 100)
            client.asked = Operation(kind, key, value, session, client.number, client.number)
        if self.shards:
            call = Call(self.rng.choice(sorted(self.shards)), client.asked.encode())
            self.under_way.append(call)
            self.sent.append(call)

    def read_something(self) -> None:
        """Let a client read a key from any group."""
        key = self.rng.choice(KEYS)
        for shard in self.shards.values():
            reply = Reply.decode(answer(shard, ask_value(key)))
            expected = Reply(Code.DONE, self.pairs[key]) if key in self.pairs else Reply(Code.ABSENT)
            if reply.code not in REFUSALS and reply != expected:
                raise ViolationError(f"a read of {key!r} gave {reply}, expected {expected}")

    # -- delivery, and what has to hold

    def deliver(self, call: Call) -> bytes:
        """Have a group take a request, and check its reply."""
        if call.group == META:
            version = self.meta.map.version
            (reply,) = self.meta.apply([Request(1, 1, call.data)])
            if self.meta.map.version < version:
                raise ViolationError("the version of the map has fallen")
            for group in self.meta.map.groups:
                self.shards.setdefault(group, Shard())
            return reply
        shard = self.shards[call.group]
        if call.is_question:
            return answer(shard, call.data)
        (reply,) = shard.apply([Request(1, 1, call.data)])
        command = decode_command(call.data)
        if isinstance(command, Operation):
            self.check_reply(command, Reply.decode(reply))
        else:
            self.seen[command.step.name] += 1
            self.check_owner(command.slot)
        return reply

    def check_owner(self, slot: int) -> None:
        """A slot runs in one group at most, and at its owner unless it is moving."""
        running = [number for number, shard in self.shards.items() if shard.status(slot) is SlotStatus.RUNNING]
        if len(running) > 1:
            raise ViolationError(f"slot {slot} runs in groups {running}")
        if slot not in self.meta.map.moves and running != [self.meta.map.owners[slot]]:
            raise ViolationError(f"slot {slot} runs in {running}, and belongs to {self.meta.map.owners[slot]}")

    def check_reply(self, asked: Operation, reply: Reply) -> None:
        """A request has its effect once, and the reply to it is always the same."""
        if reply.code in REFUSALS:
            self.seen[reply.code.name] += 1
            return
        slot = slot_of(asked.key)
        client = next((one for one in self.clients if one.asked == asked), None)
        if asked.kind is Kind.OPEN:
            session = int(reply.data)
            if (slot, session) in self.opened:
                raise ViolationError(f"session {session} of slot {slot} was given twice")
            self.opened.add((slot, session))
            if client is not None:
                client.sessions[slot], client.asked = session, None
            return
        request = (slot, asked.session, asked.number)
        if request not in self.replies:
            self.replies[request] = self.expect(asked)
        elif reply.code is Code.REPLY_FORGOTTEN and client is None:
            return  # nobody waits for it any more
        else:
            self.seen["repeated"] += 1
        if reply != self.replies[request]:
            raise ViolationError(f"{asked} got {reply}, expected {self.replies[request]}")
        if client is not None:
            client.asked = None

    def expect(self, asked: Operation) -> Reply:
        """Carry out an operation on the plain dict."""
        old = self.pairs.get(asked.key, b"")
        if asked.kind is Kind.DELETE:
            return Reply(Code.DONE, b"%d" % (self.pairs.pop(asked.key, None) is not None))
        new, answer = asked.argument, b""
        if asked.kind is Kind.ADD:
            if len(old) > 40:
                return Reply(Code.NOT_A_NUMBER)
            new = answer = b"%d" % (int(old or b"0") + int(new))
        elif asked.kind is Kind.APPEND:
            new = old + new
            answer = b"%d" % len(new)
        self.pairs[asked.key] = new
        return Reply(Code.DONE, answer)

    # -- the end

    def settle(self) -> None:
        """End all faults: moves end, everything is in its place, and late copies change nothing."""
        while self.movers:
            self.crash_mover()
        for _ in range(ENOUGH):
            if self.movers:
                self.resume(self.movers[0], self.deliver(self.under_way.pop()))
            elif self.meta.map.moves:
                self.start_mover()
            else:
                break
        else:
            raise ViolationError(f"moves do not end: {self.meta.map.moves}")
        self.check_rest()
        for call in self.sent:
            if call.group == META or isinstance(decode_or_none(call), Order):
                self.deliver(call)
        self.check_rest()

    def check_rest(self) -> None:
        """Each slot is at its owner, with all pairs, and nowhere else."""
        found: dict[bytes, bytes] = {}
        for slot in range(SLOTS):
            self.check_owner(slot)
            for number, shard in self.shards.items():
                if number != self.meta.map.owners[slot] and len(shard.page(slot, 2**64 - 1, b"").records):
                    raise ViolationError(f"group {number} keeps records of slot {slot}, which is not its own")
        for key in KEYS:
            reply = self.shards[self.meta.map.owners[slot_of(key)]].get(key)
            if reply.code is Code.DONE:
                found[key] = reply.data
        if found != self.pairs:
            raise ViolationError(f"expected {self.pairs}, got {found}")


def decode_or_none(call: Call) -> Operation | Order | None:
    return None if call.is_question else decode_command(call.data)


STEPS = tuple(Step)
