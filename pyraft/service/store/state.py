"""PartsState: the replicated state of keys, locks and jobs, and the logged time by which they expire.

A lock is a queue of tokens. Each has a lease, and the first one holds the lock. So waiters get it in the order in which
they came, tokens rise, and the holder changes only when its token is released or its lease ends.

Times are in milliseconds. What these commands do is a stored format: logs are applied again by later releases.

From protocol version 2 on, steps make up for the time that their commits take; leases end in slices, those of keys
apart from the others; names of locks and jobs have a limit; idle jobs are forgotten; and there is metadata for
operators, and transactions (`pyraft.service.store.commits`). From protocol version 3 on, tokens rise with each term
(`pyraft.service.store.token_floor`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import IntEnum
from hashlib import blake2b
from io import BytesIO
from typing import Annotated, Final, Self

import msgspec

from pyraft.blocks import Event, History, Leases, now
from pyraft.service.encoding.msgpack_stream import Pieces, Reader
from pyraft.service.state import at_level, command, query
from pyraft.service.store import snapshot
from pyraft.service.store.commits import (
    DONE,
    HOT,
    MAX_READS,
    MAX_WRITES,
    Answer,
    Count,
    Fences,
    Outcome,
    Reads,
    Verdict,
    Write,
    changed_since,
    check_count,
    check_limits,
    growth,
    hot_name,
    judge,
    page_of,
    scopes,
    values_of,
)
from pyraft.service.store.errors import ConflictError, KeysFullError, LocksFullError, TransactionTooLargeError
from pyraft.service.store.key_queries import KeyQueries, Revision
from pyraft.service.store.lock_metadata import Ending, ErrorText, Notes, TimeOfDay, Who
from pyraft.service.store.snapshot import Lease, Level2, SavedParts
from pyraft.service.store.token_floor import FLOOR_LEVEL, Clock, Floor

MAX_BYTES: Final = 256 << 20
"""The most that keys and values may take, as `Keyspace.size` counts."""
MAX_NAME_BYTES: Final = 64 << 20
"""The most that the tokens of locks may take, and the most that jobs may take: each its name and `_ENTRY_BYTES`."""
IDLE_JOB: Final = 40 * 86_400_000
"""A job is forgotten when its turn has been due for so long, and nobody has asked for its lock."""
AT_ONCE: Final = 2000
"""The most leases of keys that a step ends, and the most of the others."""
ASK: Final = -1
"""In place of the number of a step: it changes nothing, and asks the other nodes for a step."""
MAX_SECONDS: Final = 100 * 365 * 86_400
PER_EPOCH: Final = 1_000_000
"""Tokens and revisions begin at this multiple of an epoch. An epoch is a second, and no group uses so many in one."""

Length = Annotated[int, msgspec.Meta(ge=0, le=1000 * MAX_SECONDS)]

_KEY: Final = 0
_LOCK: Final = 1
_JOB: Final = 2
_IDLE: Final = 3
"""What a lease is for. Its key is this, a name, and a token or 0."""

_ENTRY_BYTES: Final = 500
_ENDED_PER_PUT: Final = 2
"""More than one, so that expiry keeps up with writes however rare steps are."""


class Place(IntEnum):
    """Where a token is in the queue of a lock."""

    GONE = 0
    FIRST = 1
    WAITING = 2


class StepClock:
    """What this process knows of the steps, by its own clock. It is not replicated, and no result depends on it."""

    def __init__(self) -> None:
        self.stepped_at = now()
        """A time by which the last step was committed."""
        self.counted_to = self.stepped_at
        """No time after this one is counted yet for the leases that began before the last step."""
        self.offered: deque[tuple[int, int]] = deque(maxlen=2)
        """The `after` and the whole time of the steps that this node has proposed last. A leader may have two under
        way: one that was due, and an answer to an `ASK`."""
        self.is_asked = False
        """True from an `ASK` until the next step."""
        self.is_asking = False
        """True while this node, which cannot know when the last step was, waits for the others to say so."""

    def measure(self) -> tuple[int, int]:
        """Return `elapsed` and `uncounted` for a step."""
        at = now()
        elapsed = max(0, int((at - self.stepped_at) * 1000))
        return elapsed, max(0, int((at - self.counted_to) * 1000) - elapsed)

    def note(self, after: int, whole: int, can_make_up: bool) -> None:
        """Take note of a step. That of another node is measured from the step before: over many steps, a clock that
        runs faster than the leader's would gather time that has not passed.
        """
        since = self.counted_to if (after, whole) in self.offered else self.stepped_at
        self.stepped_at, self.is_asked = now(), False
        self.counted_to = min(self.stepped_at, since + whole / 1000) if can_make_up else self.stepped_at


class _Names:
    """The size and the hash of a set of names with numbers."""

    def __init__(self) -> None:
        self.size = 0
        self.hash = 0

    def count(self, name: str, number: int, sign: int) -> None:
        data = name.encode()
        self.size += sign * (_ENTRY_BYTES + len(data))
        self.hash ^= int.from_bytes(blake2b(b"%d %b" % (number, data), digest_size=16).digest())

    def check_room(self, name: str, what: str) -> None:
        if self.size + _ENTRY_BYTES + len(name.encode()) > MAX_NAME_BYTES:
            raise LocksFullError(f"the {what} would take more than {MAX_NAME_BYTES >> 20} MiB; use fewer names")


class PartsState(KeyQueries):
    """See the module."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self._level = 1
        self.on_change: Callable[[Event | str], None] = lambda _: None
        """Not replicated. Called with each change of a key; and with the name of a lock or a job whose queue has lost a
        token, or whose pause has ended."""
        self.leases: Leases[Lease] = Leases()
        """Those of keys."""
        self.holds = self.leases
        """The leases of locks and jobs; at level 1 the same object."""
        self.queues: dict[str, list[int]] = {}
        self.turns: dict[str, int] = {}
        """The number of the last turn of each job."""
        self.notes = Notes()
        self.token = 0
        self.floor = Floor()
        self.epoch = 0
        self.clock = StepClock()
        self._token_names = _Names()
        self._job_names = _Names()

    @property
    def level(self) -> int:
        """The level in force. The machine keeps it, and sets it here after each change and each `from_snapshot`."""
        return self._level

    @level.setter
    def level(self, level: int) -> None:
        self._level = level
        if level > 1 and self.holds is self.leases:
            rows = [row for row in self.leases.rows() if row[0][0] != _KEY]
            for lease, _, _ in rows:
                self.leases.revoke(lease)
            self.leases.at_once, self.holds = AT_ONCE, Leases(0, rows, at_once=AT_ONCE)
            for name in self.turns:
                self._note_if_idle(name)

    # -- time

    @command(internal=True)
    def step(self, after: int, elapsed: Length) -> None:
        """Let the time pass that a node has measured since step number `after`, unless another step has counted it."""
        if after == ASK:
            self.clock.is_asked = True
        self._step(after, elapsed, 0)

    @at_level(2)
    @command(internal=True)
    def full_step(self, after: int, elapsed: Length, uncounted: Length) -> None:
        """As `step`. `uncounted` has passed before `elapsed`, and counts for leases that began before step `after`."""
        self._step(after, elapsed, uncounted)

    def _step(self, after: int, elapsed: int, uncounted: int) -> None:
        if after != self.leases.steps:
            return
        # At level 1 time counts for all leases alike, so none can be made up after a step with which one begins.
        self.clock.note(after, elapsed + uncounted, self.level > 1 or self.leases.next_step() != 0)
        for leases in (self.leases, self.holds) if self.level > 1 else (self.leases,):
            if uncounted:
                leases.make_up(uncounted)
            self._end(leases.step(elapsed))

    def _end(self, ended: list[Lease]) -> None:
        for kind, name, token in ended:
            if kind == _KEY:
                self._delete(name)
            elif kind == _LOCK:
                self._dequeue(name, token)
            elif kind == _JOB:
                self.on_change(name)
            else:
                self._job_names.count(name, self.turns.pop(name), -1)
                self.notes.forget_job(name)

    def next_step(self) -> int | None:
        """Return how long after the last step another one changes something; None if there is no lease."""
        return min((due for due in (self.leases.next_step(), self.holds.next_step()) if due is not None), default=None)

    def begin_epoch(self, epoch: int) -> None:
        """Skip the tokens and revisions that another cluster may have handed out after this state was saved."""
        self.token = max(self.token, epoch * PER_EPOCH)
        if self.epoch:
            self.keys.advance(max(self.keys.revision + 1, epoch * PER_EPOCH))
        self.epoch = epoch
        self.floor = Floor(0, self.floor.clock, self.floor.token)  # The terms were those of the other cluster.

    @at_level(FLOOR_LEVEL)
    @command(internal=True)
    def raise_floor(self, term: Count, clock: Clock) -> None:
        """Skip the tokens that a lost history may have given before `clock`, once in each term."""
        if term > self.floor.term:
            self.floor = self.floor.after(term, clock, self.token)
            self.token = self.floor.token

    # -- keys

    @command(raises=(ConflictError, KeysFullError))
    def put(self, key: str, value: bytes, ttl: Length, if_revision: Revision | None) -> int:
        """Write a value, for ever if `ttl` is 0; return its revision."""
        self._check_revision(key, if_revision)
        self._check_room(self.keys.growth(key.encode(), value))
        self._put(key, value, ttl)
        revision = self.keys.revision
        if ttl and self._level > 1:
            self._end(self.leases.take_ended(_ENDED_PER_PUT))
        return revision

    def _check_room(self, more: int) -> None:
        if more > 0 and self.keys.size + more > MAX_BYTES:
            raise KeysFullError(f"the keys would take more than {MAX_BYTES >> 20} MiB; delete some")

    def _put(self, key: str, value: bytes, ttl: int) -> None:
        keys, name = self.keys, key.encode()
        keys.put(name, value, keys.revision + 1)
        self._note((keys.revision + 1, name, value))
        if ttl:
            self.leases.grant((_KEY, key, 0), ttl)
        else:
            self.leases.revoke((_KEY, key, 0))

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

    # -- transactions

    @at_level(2)
    @command(raises=(KeysFullError, TransactionTooLargeError))
    def commit(self, reads: Reads, fences: Fences, writes: dict[str, Write], held: list[str]) -> tuple[Verdict, int]:
        """Apply all writes or none; also return the revision of the last. `held`: the hot names whose locks it has."""
        check_limits(reads, fences, writes, held)
        if (verdict := self._judge(reads, fences)) != DONE:
            return verdict, 0
        if self.queues:
            own = set(held)
            for key, write in writes.items():
                if (name := hot_name(key, write[2], own, self._is_hot)) is not None:
                    return (Outcome.HOT, name), 0
        self._check_room(growth(self.keys, writes))
        with_ttl = 0
        for key, (value, ttl, _) in writes.items():
            if value is None:
                self.delete(key, None)
            else:
                self._put(key, value, ttl)
                with_ttl += ttl > 0
        revision = self.keys.revision
        if with_ttl:
            self._end(self.leases.take_ended(_ENDED_PER_PUT * with_ttl))
        return DONE, revision

    @at_level(2)
    @query(raises=TransactionTooLargeError)
    def read(
        self,
        reads: Reads,
        fences: Fences,
        since: Count,
        wanted: dict[str, Count],
        page: tuple[str, str | None, Count] | None,
    ) -> Answer:
        """Judge earlier reads, and read on. `since`: also name the keys that have changed after that revision.
        `wanted`: keys, with the length of their table's prefix. `page`: a prefix, the key before, and a limit.
        """
        keys = self.keys
        if reads[1] or reads[2] or fences:
            check_limits(reads, fences, {}, ())
        check_count(len(wanted), MAX_READS + MAX_WRITES, "reads")
        if (verdict := self._judge(reads, fences)) != DONE:
            return verdict, 0, 0, [], None, None, []
        hot: list[str] = []
        if self.queues:
            names = dict.fromkeys(name for key, table in wanted.items() for name in (*scopes(key, table), key))
            hot += filter(self._is_hot, names)
        changed = changed_since(keys, since) if since else None
        return DONE, self.epoch, keys.revision, values_of(keys, wanted), page and page_of(keys, *page), changed, hot

    def _judge(self, reads: Reads, fences: Fences) -> Verdict:
        for name, token in fences:
            if self._place(name, token) is not Place.FIRST:
                return Outcome.FENCE_LOST, name
        return judge(self.keys, self.epoch, reads)

    def _is_hot(self, name: str) -> bool:
        return HOT + name in self.queues

    # -- locks

    @command(raises=LocksFullError)
    def enqueue(self, name: str, ttl: Length, waits: bool) -> tuple[int, Place]:
        """Put a new token into the queue of a lock; unless it `waits`, only if the lock is free."""
        if name in self.queues and not waits:
            return 0, Place.GONE
        if self.level > 1:
            self._token_names.check_room(name, "locks that are held or waited for")
            self.holds.revoke((_IDLE, name, 0))
        self.token += 1
        self._token_names.count(name, self.token, 1)
        self.queues.setdefault(name, []).append(self.token)
        self.holds.grant((_LOCK, name, self.token), ttl)
        return self.token, self._place(name, self.token)

    @at_level(2)
    @command(raises=LocksFullError)
    def enqueue_as(self, name: str, ttl: Length, waits: bool, who: Who) -> tuple[int, Place]:
        """As `enqueue`, and note who asks."""
        token, place = self.enqueue(name, ttl, waits)
        if token:
            self.notes.add_token(token, who)
        return token, place

    @command
    def renew(self, name: str, token: int, ttl: Length) -> bool:
        """Begin the lease of a token anew; return False if it has ended."""
        if (_LOCK, name, token) not in self.holds:
            return False
        self.holds.grant((_LOCK, name, token), ttl)
        return True

    @command
    def release(self, name: str, token: int) -> None:
        """Take a token out of its queue, if it is there."""
        if (_LOCK, name, token) in self.holds:
            self.holds.revoke((_LOCK, name, token))
            self._dequeue(name, token)

    @query
    def place(self, name: str, token: int) -> Place:
        """Return where a token is."""
        return self._place(name, token)

    def _place(self, name: str, token: int) -> Place:
        if (_LOCK, name, token) not in self.holds:
            return Place.GONE
        return Place.FIRST if self.queues[name][0] == token else Place.WAITING

    def _dequeue(self, name: str, token: int) -> None:
        self.queues[name].remove(token)
        if not self.queues[name]:
            del self.queues[name]
        self._token_names.count(name, token, -1)
        self.notes.forget_token(token)
        self._note_if_idle(name)
        self.on_change(name)

    # -- jobs

    @query
    def is_due(self, name: str, every: Length) -> bool:
        """Return True if `claim` has something to do: the job's pause is over, or is longer than `every`."""
        return not 0 < self.holds.left((_JOB, name, 0)) <= every

    @command(raises=LocksFullError)
    def claim(self, name: str, token: int, every: Length) -> int:
        """Give the next turn of a job to the holder of the lock of that name, and return its number; 0 if the token
        does not hold the lock, or the last turn was claimed less than `every` ago.
        """
        pause = (_JOB, name, 0)
        if self.holds.left(pause) > every:  # the job's code has a shorter period now
            self.holds.grant(pause, every)
        if self.holds.left(pause) or self._place(name, token) is not Place.FIRST:
            return 0
        if last := self.turns.get(name, 0):
            self._job_names.count(name, last, -1)
        elif self.level > 1:
            self._job_names.check_room(name, "jobs")
        if every:
            self.holds.grant(pause, every)
        self.turns[name] = last + 1
        self._job_names.count(name, last + 1, 1)
        return last + 1

    @at_level(2)
    @command(raises=LocksFullError)
    def claim_at(self, name: str, token: int, every: Length, at: TimeOfDay) -> int:
        """As `claim`, and note when the turn begins."""
        if number := self.claim(name, token, every):
            self.notes.begin_turn(name, number, token, at)
        return number

    @at_level(2)
    @command
    def end_turn(self, name: str, token: int, at: TimeOfDay, ending: Ending, error: ErrorText) -> None:
        """As `release`, and note how the turn of that token has ended."""
        self.notes.end_turn(name, token, at, ending, error)
        self.release(name, token)

    def _note_if_idle(self, name: str) -> None:
        if self.level > 1 and name in self.turns and name not in self.queues:
            self.holds.grant((_IDLE, name, 0), self.holds.left((_JOB, name, 0)) + IDLE_JOB)

    # -- snapshots

    def digest(self) -> bytes:
        """Return the same bytes for equal states."""
        leases = self.leases
        names: tuple[object, ...] = (self.queues, self.turns)
        if self.level > 1:
            names = (len(self.holds), self._token_names.hash.to_bytes(16), self._job_names.hash.to_bytes(16))
            names += (self.notes.hash.to_bytes(16),)
        if self.level >= FLOOR_LEVEL:
            names += (self.floor,)
        rest = (self.epoch, self.token, leases.steps, len(leases), self.next_step(), *names)
        return blake2b(self.keys.digest() + msgspec.msgpack.encode(rest), digest_size=16).digest()

    def capture(self) -> Pieces:
        """Keep the state as it is; return what encodes it."""
        keys = self.keys
        pairs = keys.pairs.copy()
        kept = SavedParts(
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
            level2=Level2(self.leases.batch(), self.holds.rows(), self.holds.batch()) if self.level > 1 else None,
            floor=self.floor if self.level >= FLOOR_LEVEL else None,
        )
        if kept.level2 is not None:
            kept.level2.who, kept.level2.jobs = self.notes.who.copy(), self.notes.jobs.copy()
        return Pieces(lambda: snapshot.pieces_of(kept, pairs))

    @classmethod
    def from_snapshot(cls, data: bytes) -> Self:
        """Return the state that `capture` has encoded. Raises ValueError."""
        return cls.from_stream(Reader(BytesIO(data), len(data)))

    @classmethod
    def from_stream(cls, reader: Reader) -> Self:
        """As `from_snapshot`, without ever holding all of the bytes."""
        state = cls()
        kept = snapshot.read(reader, state.keys.fill)
        state.keys.revision, state.keys.history = kept.revision, History(kept.oldest, kept.events)
        if (more := kept.level2) is None:
            state.leases = state.holds = Leases(kept.steps, kept.take_leases())
        else:
            state.leases = Leases(kept.steps, kept.take_leases(), at_once=AT_ONCE, batch=more.batch)
            state.holds = Leases(0, more.holds, at_once=AT_ONCE, batch=more.holds_batch)
            state.notes, state.level = Notes(more.who, more.jobs), 2
        state.queues, state.turns, state.token, state.epoch = kept.queues, kept.turns, kept.token, kept.epoch
        state.floor = kept.floor or Floor()
        for name, queue in kept.queues.items():
            for token in queue:
                state._token_names.count(name, token, 1)
        for name, number in kept.turns.items():
            state._job_names.count(name, number, 1)
        return state
