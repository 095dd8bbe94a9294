"""Locks with an owner and a lease, as a state machine. No clock decides anything: time is in the log.

    lock NAME OWNER STEPS      the token of the new lock; 0 if somebody has it
    renew NAME TOKEN STEPS     1, and the lease begins anew; 0 if that lock has ended
    unlock NAME TOKEN          1; 0 if that lock has ended

The leader proposes a step of time each second while there is a lock (`Clock`). All members see the steps between the
same requests, so they agree on who has a lock, whatever their clocks say. A lease may last longer than its steps, since
no time passes while nobody leads, nor while a step is being committed. It is never shorter: the first step after a
request does not count, because most of it may have passed before.

A token is higher than all before it. Whatever the lock protects has to refuse a token that is lower than one it has
seen: see examples/lock/README.md. The tokens are a count in the state, so a restore or a recovery sets them back;
those of `pyraft.service` go on rising.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass

from examples.counter.server import serve
from pyraft.blocks import Leases, WhileLeading
from pyraft.host import Host, HostError, HostOptions, Request

STEP = b"\n"
"""The request by which time passes. No client can send it: its line ends there."""

MAX_STEPS = 86_400


@dataclass(frozen=True, slots=True)
class Held:
    """A lock that somebody has. It ends with the step after `steps_left` more."""

    owner: str
    token: int
    steps_left: int


@dataclass(slots=True)
class _State:
    owners: dict[str, tuple[str, int]]
    """The owner and the token of each lock."""
    leases: Leases[str]
    last_token: int


class Locks:
    """The locks that are held, by name."""

    def __init__(self) -> None:
        self._state = _State({}, Leases(), 0)

    @property
    def held(self) -> dict[str, Held]:
        """The locks as they are now."""
        owners, leases = self._state.owners, self._state.leases
        return {name: Held(*owner, leases.left(name) - leases.has_begun(name)) for name, owner in owners.items()}

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Reply to each with a number, or with the reason why it makes no sense."""
        return [self._apply(request.data) for request in requests]

    def capture(self) -> Callable[[], bytes]:
        """Keep the locks."""
        held, token = self.held, self._state.last_token
        return lambda: json.dumps([token, *([name, *astuple(one)] for name, one in held.items())]).encode()

    def install(self, data: bytes) -> None:
        """Take back what `capture` kept."""
        token, *rows = json.loads(data)
        state = _State({}, Leases(), token)
        for name, owner, its_token, steps_left in rows:
            state.owners[name] = (owner, its_token)
            state.leases.grant(name, steps_left)
        self._state = state

    def answer(self, question: bytes) -> bytes:
        """Return the owner of the lock that is asked for; nothing if it is free."""
        owner, _ = self._state.owners.get(question.decode(), ("", 0))
        return owner.encode()

    def _apply(self, request: bytes) -> bytes:
        if request == STEP:
            for ended in self._state.leases.step(1):
                del self._state.owners[ended]
            return b""
        try:
            match request.split(b" "):
                case [b"lock", name, owner, steps] if 0 < int(steps) <= MAX_STEPS:
                    return b"%d" % self._lock(name.decode(), owner.decode(), int(steps))
                case [b"renew", name, token, steps] if 0 < int(steps) <= MAX_STEPS:
                    return b"%d" % self._end_or_renew(name.decode(), token, int(steps))
                case [b"unlock", name, token]:
                    return b"%d" % self._end_or_renew(name.decode(), token, None)
        except ValueError:
            pass
        return b"expected lock NAME OWNER STEPS, renew NAME TOKEN STEPS, or unlock NAME TOKEN"

    def _lock(self, name: str, owner: str, steps: int) -> int:
        state = self._state
        if name in state.owners:
            return 0
        state.last_token += 1
        state.owners[name] = (owner, state.last_token)
        state.leases.grant(name, steps)
        return state.last_token

    def _end_or_renew(self, name: str, token: bytes, steps: int | None) -> bool:
        state = self._state
        if name not in state.owners or token != b"%d" % state.owners[name][1]:
            return False
        if steps is None:
            del state.owners[name]
            state.leases.revoke(name)
        else:
            state.leases.grant(name, steps)
        return True


class Clock(WhileLeading):
    """Puts time into the log of group `name` while this node leads it and there is a lock."""

    def __init__(self, host: Host, name: str, locks: Locks, step_seconds: float = 1.0) -> None:
        super().__init__()
        self._host = host
        self._name = name
        self._locks = locks
        self._step_seconds = step_seconds

    async def lead(self, term: int) -> None:
        """Count."""
        while True:
            await asyncio.sleep(self._step_seconds)
            if self._locks.held:
                # A step that comes late is one step all the same, and one of an earlier term is none.
                with suppress(HostError):
                    await self._host.groups[self._name].propose(STEP, term=term)


async def run(options: HostOptions) -> None:
    """Run one node of the lock service."""
    async with await Host.open(options) as host:
        locks = Locks()
        group = await host.open_group("locks", locks, listener=Clock(host, "locks", locks))
        await serve(host, group, locks)
