"""A state machine for locks with owners and leases. Time is counted in logged steps, so expiry is deterministic.

    lock NAME OWNER STEPS      returns the new lock's token, or 0 if the lock is held
    renew NAME TOKEN STEPS     restarts the lease and returns 1, or 0 if that lock has ended
    unlock NAME TOKEN          returns 1, or 0 if that lock has ended

While any lock is held, the leader proposes one time step per second (`Clock`). All members see steps and requests in
the same order, so they agree on who holds a lock regardless of their clocks. A lease may last longer than its steps,
because no time is counted without a leader or while a step is being committed. It is never shorter: the first step
after a request is not counted, because most of that second may have passed before the request.

Each fencing token is higher than all earlier ones. The protected resource must reject a token lower than one it has
already seen: see examples/lock/README.md. Tokens come from a counter in the state, so a restore or a recovery rolls
them back. The tokens of `pyraft.service` keep increasing even then.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass

from examples.counter.server import serve
from pyraft.blocks import Clock, Leases
from pyraft.host import Host, HostOptions, Request

STEP = b"\n"
"""The request that advances time by one step. Clients cannot send it, because a newline ends their request line."""

MAX_STEPS = 86_400


@dataclass(frozen=True, slots=True)
class Held:
    """A held lock. It survives `steps_left` more time steps and expires with the next."""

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
        """The currently held locks, by name."""
        owners, leases = self._state.owners, self._state.leases
        return {name: Held(*owner, leases.left(name) - leases.has_begun(name)) for name, owner in owners.items()}

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Apply each request, and reply with a number, or with an error text if the request is invalid."""
        return [self._apply(request.data) for request in requests]

    def capture(self) -> Callable[[], bytes]:
        """Capture the locks for a snapshot."""
        held, token = self.held, self._state.last_token
        return lambda: json.dumps([token, *([name, *astuple(one)] for name, one in held.items())]).encode()

    def install(self, data: bytes) -> None:
        """Restore the locks from a snapshot made by `capture`."""
        token, *rows = json.loads(data)
        state = _State({}, Leases(), token)
        for name, owner, its_token, steps_left in rows:
            state.owners[name] = (owner, its_token)
            state.leases.grant(name, steps_left)
        self._state = state

    def answer(self, question: bytes) -> bytes:
        """Return the owner of the lock named `question`, or empty bytes if it is free."""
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


def clock_of(host: Host, name: str, locks: Locks, step_seconds: float = 1.0) -> Clock:
    """Return the listener that proposes time steps to the group `name` while any lock is held."""
    return Clock(host, name, STEP, step_seconds, lambda: bool(locks.held))


async def run(options: HostOptions) -> None:
    """Run one node of the lock service."""
    async with await Host.open(options) as host:
        locks = Locks()
        group = await host.open_group("locks", locks, listener=clock_of(host, "locks", locks))
        await serve(host, group, locks)
