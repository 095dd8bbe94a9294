"""Attempt: what one run of a transaction's function has read, and wants to write.

Each read also finds out whether the earlier ones still hold, so the function sees the keys as of one revision. A few
reads are sent along; with many, the node names the keys that have changed since the last one.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable
from typing import Any, Final

from pyraft.blocks import Held, LockLostError
from pyraft.host import HostError, NotServedError
from pyraft.service.callers import Caller
from pyraft.service.parts import commits
from pyraft.service.parts.commits import Fences, Outcome, Page, Range, Reads, Verdict, Write, check_count
from pyraft.service.parts.records import Records
from pyraft.service.parts.state import PartsState
from pyraft.service.parts.table import Table, codec_of, whole_key
from pyraft.service.parts.timing import milliseconds

_FEW: Final = 16
"""So many keys are cheaper to send along than to ask for the changes."""
_SURELY_SMALL: Final = commits.MAX_COMMIT_BYTES // 8
"""So many characters and bytes are within the limit, whatever UTF-8 and MessagePack add."""

Listing = tuple[list[tuple[str, bytes]], str | None, bool]
"""Whole keys with values, the last key that was looked at, and whether more follow."""


class Rerun(BaseException):
    """What a transaction has read has changed, so its function runs again. Let this pass."""


class Attempt:
    """Its coroutines run on the caller's loop; the rest may run in the thread of a blocking caller."""

    # Most transactions have none of these, and each container costs them a percent.
    _hot: frozenset[str] = frozenset()
    _fences: tuple[tuple[str, int], ...] = ()

    def __init__(self) -> None:
        self.is_open = True
        self.conflict: tuple[str, str] | None = None
        """Once the run is in vain: the key or prefix to queue at, and the prefix of its table."""
        self.is_hot = False
        """True if the conflict is that another has the lock of that name."""
        self.failure: HostError | None = None
        """Why a read has failed. It counts also if the function catches it."""
        self.revision = 0
        """That at which all reads hold; after the commit, that of the last write."""
        self._process = os.getpid()
        self._epoch = 0
        self._keys: dict[str, int] = {}
        self._ranges: dict[tuple[str, str | None, str | None], Range] = {}
        self._range_keys = 0
        self._values: dict[str, bytes | None] = {}
        self._tables: dict[str, int] = {}
        """For each key and prefix that was asked for: the length of its table's prefix."""
        self._wanted: dict[str, int] = {}
        self._reading = asyncio.Lock()
        self._writes: dict[str, Write] = {}
        self._written_bytes = 0
        self._size = 0
        """The characters of the keys that were read, and the bytes that unknown fields have added."""
        self.records = Records()

    def check_open(self) -> None:
        """Raise RuntimeError after the end; Rerun after a conflict."""
        if not self.is_open:
            raise RuntimeError("this transaction has ended; use `tx` only until its function returns")
        if self.conflict is not None:
            raise Rerun

    def check_process(self) -> None:
        """Raise RuntimeError in a forked child, which would commit a second time."""
        if os.getpid() != self._process:
            raise RuntimeError("this transaction was begun before the process was forked, and is the parent's")

    # -- writes

    def set(self, table: Table[Any], key: str, value: object, ttl: float | None) -> None:
        """See `Transaction.set`."""
        self.check_open()
        key, codec = whole_key(table, key), codec_of(table)
        length = 0 if ttl is None else milliseconds("ttl", ttl)
        data = codec.encode(key, value)
        self._write(key, (data, length, len(table.prefix)))
        self.records.note_set(codec, key, value, data)

    def delete(self, table: Table[Any], key: str) -> None:
        """See `Transaction.delete`."""
        self.check_open()
        self._write(key := whole_key(table, key), (None, 0, len(table.prefix)))
        self.records.note_delete(codec_of(table), key)

    def _write(self, key: str, write: Write) -> None:
        before = self._writes.get(key)
        size = self._written_bytes + len(write[0] or b"") + (len(key) if before is None else -len(before[0] or b""))
        check_count(len(self._writes) + (before is None), commits.MAX_WRITES, "writes")
        check_count(size, commits.MAX_COMMIT_BYTES, "bytes")
        self._writes[key], self._written_bytes = write, size

    def fence(self, lock: Held) -> None:
        """See `Transaction.fence`."""
        self.check_open()
        if not isinstance(lock, Held):
            raise TypeError(f"expected the value of `with lock(...)`, or `turn.lock`; got {type(lock).__name__}")
        if (fence := (lock.name, lock.token)) not in self._fences:
            check_count(len(self._fences) + 1, commits.MAX_FENCES, "fences")
            self._fences += (fence,)

    # -- reads

    async def get(self, caller: Caller, key: str, table: int) -> bytes | None:
        """Return the value of a whole key."""
        self.check_open()
        if key not in self._writes and key not in self._values:
            if key not in self._wanted:
                self._check_reads()
                self._wanted[key] = table
            async with self._reading:  # those who wait here are served by one query
                while key not in self._values:
                    self.check_open()
                    await self._fetch(caller)
            self.check_open()
        return self._writes[key][0] if key in self._writes else self._values[key]

    def revision_of(self, key: str) -> int:
        """Return the revision of a key that `get` has fetched."""
        return self._keys[key]

    async def items(self, caller: Caller, prefix: str, table: int, after: str | None, limit: int | None) -> Listing:
        """Return the keys below a whole prefix, or a page of them."""
        self.check_open()
        found: dict[str, bytes | None] = {}
        last, more = after, True
        self._tables[prefix] = table
        async with self._reading:
            while more and (last == after or (after is None and limit is None)):
                self.check_open()
                pairs, more = await self._fetch_page(caller, prefix, last, limit)
                found.update(pairs)
                last = pairs[-1][0] if pairs else last
        self.check_open()
        for key, write in self._writes.copy().items():
            if _covers((prefix, after, last if more else None), key):
                found[key] = write[0]
        pairs = sorted((key, value) for key, value in found.items() if value is not None)
        if limit is not None and len(pairs) > limit:
            return pairs[:limit], pairs[limit - 1][0], True
        return pairs, last if more else pairs[-1][0] if pairs else after, more

    def _check_reads(self) -> None:
        check_count(len(self._keys) + len(self._wanted) + len(self._ranges) + 1, commits.MAX_READS, "reads")

    async def _fetch_page(
        self, caller: Caller, prefix: str, after: str | None, limit: int | None
    ) -> tuple[list[tuple[str, bytes]], bool]:
        most = commits.MAX_RANGE_KEYS + 1
        page = await self._fetch(caller, (prefix, after, min(limit or most, most)))
        assert page is not None
        pairs, newest, following = page
        if (span := (prefix, after, following)) not in self._ranges:
            count = len(pairs) + (following is not None)
            self._check_reads()
            check_count(self._range_keys + count, commits.MAX_RANGE_KEYS, "keys in the ranges that it reads")
            self._ranges[span] = (*span, count, newest)
            self._range_keys += count
            self._values.update(pairs)
        return pairs, following is not None

    async def _fetch(self, caller: Caller, page: tuple[str, str | None, int] | None = None) -> Page | None:
        """Read the first of the wanted keys, and a page. Raises Rerun."""
        wanted, changed = self._wanted.copy(), None
        if len(self._keys) + len(self._ranges) + self._range_keys > _FEW:
            answer = await self._ask(caller, (self._epoch, {}, []), [], self.revision, wanted, page)
            changed = answer[5]
        if changed is None:
            answer = await self._ask(caller, self._reads(), [], 0, wanted, page)
        elif changed:
            self._take(self._judge(changed))
        _, self._epoch, self.revision, values, found, _, hot = answer
        if hot:
            self._hot = self._hot.union(hot)
        for key, pair in zip(wanted, values, strict=False):
            self._tables[key] = self._wanted.pop(key)
            self._size += len(key)
            self._values[key], self._keys[key] = pair or (None, 0)
        return found

    async def _ask(
        self,
        caller: Caller,
        reads: Reads,
        fences: Fences,
        since: int,
        wanted: dict[str, int],
        page: tuple[str, str | None, int] | None,
    ) -> commits.Answer:
        try:
            answer = await caller.look(PartsState.read, reads, fences, since, wanted, page)
        except HostError as error:
            self.failure = _without_effect(error)
            raise self.failure from error.__cause__
        self._take(answer[0])
        return answer

    def _reads(self) -> Reads:
        return self._epoch, self._keys, list(self._ranges.values())

    def _judge(self, changed: Iterable[str]) -> Verdict:
        prefixes = tuple({span[0] for span in self._ranges})
        for key in changed:
            if key in self._keys:
                return Outcome.KEY_CHANGED, key
            for span in self._ranges if key.startswith(prefixes) else ():
                if _covers(span, key):
                    return Outcome.RANGE_CHANGED, span[0]
        return commits.DONE

    def _take(self, verdict: Verdict) -> None:
        """Raise Rerun or LockLostError unless all is well."""
        outcome, name = verdict
        if not outcome:
            return
        if outcome is Outcome.FENCE_LOST:
            raise LockLostError(f"the lock {name!r} is not held any more, so the transaction has no effect")
        if outcome is Outcome.HOT:
            self.is_hot = True
            table = next(write[2] for key, write in self._writes.items() if key.startswith(name))
        else:
            if outcome is Outcome.OTHER_EPOCH:
                name = next(iter(self._tables), "")
            table = self._tables.get(name, 0)
        self.conflict = (commits.scopes(name, table)[-1] if outcome is Outcome.RANGE_CHANGED else name, name[:table])
        raise Rerun

    # -- the end

    @property
    def has_commit(self) -> bool:
        """False if `commit` has nothing to do."""
        return bool(self._writes or self._fences)

    async def commit(
        self, caller: Caller, queued: list[str], locked: list[str], has_queue: Callable[[str], bool] | None
    ) -> None:
        """Apply the writes. `queued`, `locked`: the names at which it has its turn in this process, and in the cluster.
        `has_queue`: whether others of this process wait at a name. Raises Rerun, LockLostError, and as `call`.
        """
        if self._reading.locked():  # a read that the function has left behind must not report a conflict afterwards
            async with self._reading:
                pass
        if self.conflict is not None:
            raise Rerun
        fences, writes = list(self._fences), self._writes
        if not writes:
            await self._ask(caller, (0, {}, []), fences, 0, {}, None)
            return
        if self.records.has_writes:
            self._wanted = {key: writes[key][2] for key in self.records.needed_keys() if key not in self._values}
            while self._wanted:
                await self._fetch(caller)
            self._keep_unknown_fields()
        reads = self._reads()
        if fences or locked or self._ranges or self._size + self._written_bytes > _SURELY_SMALL:
            commits.check_limits(reads, fences, writes, locked)
        for key, write in writes.items() if self._hot or has_queue else ():
            if (name := commits.hot_name(key, write[2], locked, self._hot.__contains__)) is not None:
                self._take((Outcome.HOT, name))
            if has_queue and (name := commits.hot_name(key, write[2], queued, has_queue)) is not None:
                self.conflict = (name, key[: write[2]])
                raise Rerun
        verdict, revision = await caller.call(PartsState.commit, reads, fences, writes, locked)
        self._take(verdict)
        self.revision = revision

    def _keep_unknown_fields(self) -> None:
        for key, kept in self.records.finish(self._values).items():
            data, ttl, table = self._writes[key]
            self._writes[key] = (kept, ttl, table)
            self._size += len(kept) - len(data or b"")


async def find(caller: Caller, *keys: str) -> list[tuple[bytes, int] | None]:
    """Return the values and revisions of the first whole keys, outside a transaction. Raises as `call`."""
    try:
        return (await caller.look(PartsState.read, (0, {}, []), [], 0, dict.fromkeys(keys, 0), None))[3]
    except HostError as error:
        raise _without_effect(error) from error.__cause__


def _without_effect(error: HostError) -> HostError:
    """Nothing comes of a read later, whatever has become of the call."""
    if isinstance(error, NotServedError) and error.may_still_happen:
        return NotServedError(error.reason, may_still_happen=False)
    return error


def _covers(span: tuple[str, str | None, str | None], key: str) -> bool:
    prefix, after, last = span
    return key.startswith(prefix) and (after is None or key > after) and (last is None or key <= last)
