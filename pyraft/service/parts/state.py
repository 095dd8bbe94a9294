"""PartsState: the replicated state of keys, locks and jobs, and the logged time by which they expire.

A lock is a queue of tokens. Each has a lease, and the first one holds the lock. So waiters get it in the order in which
they came, tokens rise, and the holder changes only when its token is released or its lease ends.

Times are in milliseconds. What these commands do is a stored format: logs are applied again by later releases.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from hashlib import blake2b
from typing import Annotated, Final, Self

import msgspec

from pyraft.blocks import Event, History, Keyspace, Leases, now
from pyraft.service.parts.errors import ConflictError, KeysFullError
from pyraft.service.parts.key_queries import KeyQueries, Revision
from pyraft.service.state import command, query

MAX_BYTES: Final = 256 << 20
"""The most that keys and values may take, as `Keyspace.size` counts."""
MAX_SECONDS: Final = 100 * 365 * 86_400
PER_EPOCH: Final = 1_000_000
"""Tokens and revisions begin at this multiple of an epoch. An epoch is a second, and no group uses so many in one."""

Length = Annotated[int, msgspec.Meta(ge=0, le=1000 * MAX_SECONDS)]

_KEY: Final = 0
_LOCK: Final = 1
_JOB: Final = 2
"""What a lease is for. Its key is this, a name, and a token or 0."""


class Place(IntEnum):
    """Where a token is in the queue of a lock."""

    GONE = 0
    FIRST = 1
    WAITING = 2


class _Snapshot(msgspec.Struct):
    epoch: int
    token: int
    revision: int
    pairs: list[tuple[bytes, bytes, int]]
    oldest: int
    events: list[Event]
    steps: int
    leases: list[tuple[tuple[int, str, int], int, bool]]
    queues: dict[str, list[int]]
    turns: dict[str, int]


class PartsState(KeyQueries):
    """See the module."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.level = 1
        """The level in force. The machine keeps it, and sets it here after each change and each `from_snapshot`."""
        self.on_change: Callable[[Event | str], None] = lambda _: None
        """Not replicated. Called with each change of a key; and with the name of a lock or a job whose queue has lost a
        token, or whose pause has ended."""
        self.leases: Leases[tuple[int, str, int]] = Leases()
        self.queues: dict[str, list[int]] = {}
        self.turns: dict[str, int] = {}
        """The number of the last turn of each job."""
        self.token = 0
        self.epoch = 0
        self.stepped_at = now()
        """Not replicated, and never read by a command: a time of this process by which the last step was committed."""

    # -- time

    @command(internal=True)
    def step(self, after: int, elapsed: Length) -> None:
        """Let the time pass that a node has measured since step number `after`, unless another step has counted it."""
        if after != self.leases.steps:
            return
        self.stepped_at = now()
        for kind, name, token in self.leases.step(elapsed):
            if kind == _KEY:
                self._delete(name)
            elif kind == _LOCK:
                self._dequeue(name, token)
            else:
                self.on_change(name)

    def begin_epoch(self, epoch: int) -> None:
        """Skip the tokens and revisions that another cluster may have handed out after this state was saved."""
        self.token = max(self.token, epoch * PER_EPOCH)
        if self.epoch:
            self.keys.advance(max(self.keys.revision + 1, epoch * PER_EPOCH))
        self.epoch = epoch

    # -- keys

    @command(raises=(ConflictError, KeysFullError))
    def put(self, key: str, value: bytes, ttl: Length, if_revision: Revision | None) -> int:
        """Write a value, for ever if `ttl` is 0; return its revision."""
        self._check_revision(key, if_revision)
        keys, name = self.keys, key.encode()
        growth = keys.growth(name, value)
        if growth > 0 and keys.size + growth > MAX_BYTES:
            raise KeysFullError(f"the keys would take more than {MAX_BYTES >> 20} MiB; delete some")
        keys.put(name, value, keys.revision + 1)
        self._note((keys.revision + 1, name, value))
        if ttl:
            self.leases.grant((_KEY, key, 0), ttl)
        else:
            self.leases.revoke((_KEY, key, 0))
        return keys.revision

    @command(raises=ConflictError)
    def delete(self, key: str, if_revision: Revision | None) -> bool:
        """Delete a key; return False if it was absent."""
        self._check_revision(key, if_revision)
        self.leases.revoke((_KEY, key, 0))
        return self._delete(key)

    def _check_revision(self, key: str, expected: int | None) -> None:
        if expected is not None and (revision := self.keys.revision_of(key.encode())) != expected:
            raise ConflictError(key, expected, revision)

    def _delete(self, key: str) -> bool:
        was_there = self.keys.delete(key.encode())
        if was_there:
            self._note((self.keys.revision + 1, key.encode(), None))
        return was_there

    def _note(self, event: Event) -> None:
        self.keys.note([event])
        self.on_change(event)

    # -- locks

    @command
    def enqueue(self, name: str, ttl: Length, waits: bool) -> tuple[int, Place]:
        """Put a new token into the queue of a lock; unless it `waits`, only if the lock is free."""
        if name in self.queues and not waits:
            return 0, Place.GONE
        self.token += 1
        self.queues.setdefault(name, []).append(self.token)
        self.leases.grant((_LOCK, name, self.token), ttl)
        return self.token, self._place(name, self.token)

    @command
    def renew(self, name: str, token: int, ttl: Length) -> bool:
        """Begin the lease of a token anew; return False if it has ended."""
        if (_LOCK, name, token) not in self.leases:
            return False
        self.leases.grant((_LOCK, name, token), ttl)
        return True

    @command
    def release(self, name: str, token: int) -> None:
        """Take a token out of its queue, if it is there."""
        if (_LOCK, name, token) in self.leases:
            self.leases.revoke((_LOCK, name, token))
            self._dequeue(name, token)

    @query
    def place(self, name: str, token: int) -> Place:
        """Return where a token is."""
        return self._place(name, token)

    def _place(self, name: str, token: int) -> Place:
        if (_LOCK, name, token) not in self.leases:
            return Place.GONE
        return Place.FIRST if self.queues[name][0] == token else Place.WAITING

    def _dequeue(self, name: str, token: int) -> None:
        self.queues[name].remove(token)
        if not self.queues[name]:
            del self.queues[name]
        self.on_change(name)

    # -- jobs

    @query
    def is_due(self, name: str, every: Length) -> bool:
        """Return True if `claim` has something to do: the job's pause is over, or is longer than `every`."""
        return not 0 < self.leases.left((_JOB, name, 0)) <= every

    @command
    def claim(self, name: str, token: int, every: Length) -> int:
        """Give the next turn of a job to the holder of the lock of that name, and return its number; 0 if the token
        does not hold the lock, or the last turn was claimed less than `every` ago.
        """
        pause = (_JOB, name, 0)
        if self.leases.left(pause) > every:  # the job's code has a shorter period now
            self.leases.grant(pause, every)
        if self.leases.left(pause) or self._place(name, token) is not Place.FIRST:
            return 0
        if every:
            self.leases.grant(pause, every)
        self.turns[name] = self.turns.get(name, 0) + 1
        return self.turns[name]

    # -- snapshots

    def digest(self) -> bytes:
        """Return the same bytes for equal states."""
        leases = self.leases
        rest = (self.epoch, self.token, leases.steps, len(leases), leases.next_step(), self.queues, self.turns)
        return blake2b(self.keys.digest() + msgspec.msgpack.encode(rest), digest_size=16).digest()

    def capture(self) -> Callable[[], bytes]:
        """Keep the state as it is; return the function that encodes it."""
        keys = self.keys
        pairs = keys.pairs.copy()
        kept = _Snapshot(
            epoch=self.epoch,
            token=self.token,
            revision=keys.revision,
            pairs=[],
            oldest=keys.history.oldest,
            events=keys.history.events.copy(),
            steps=self.leases.steps,
            leases=self.leases.rows(),
            queues={name: queue.copy() for name, queue in self.queues.items()},
            turns=self.turns.copy(),
        )

        def encode() -> bytes:
            kept.pairs = [(key, value, revision) for key, (value, revision, _) in pairs.items()]
            return msgspec.msgpack.encode(kept)

        return encode

    @classmethod
    def from_snapshot(cls, data: bytes) -> Self:
        """Return the state that `capture` has encoded. Raises ValueError."""
        kept = msgspec.msgpack.decode(data, type=_Snapshot)
        state = cls()
        state.keys = Keyspace(kept.revision, History(kept.oldest, kept.events))
        state.keys.fill(iter(kept.pairs))
        state.leases = Leases(kept.steps, kept.leases)
        state.queues, state.turns, state.token, state.epoch = kept.queues, kept.turns, kept.token, kept.epoch
        return state
