"""The read set and the buffered writes of one attempt at a transaction.

Each read also finds out whether the earlier ones still hold, so the function sees the keys as of one revision. A few
reads are sent along; with many, the node names the keys that have changed since the last one.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from pyraft.blocks import Held, LockLostError
from pyraft.host import HostError, NotServedError
from pyraft.service.calls.callers import Caller
from pyraft.service.calls.lease_time import milliseconds
from pyraft.service.records.tracking import Records
from pyraft.service.store import commits
from pyraft.service.store.commits import Fences, Outcome, Page, Reads, Verdict, Write, check_count
from pyraft.service.store.state import PartsState
from pyraft.service.tables.read_ranges import ReadRanges, Span
from pyraft.service.tables.table import Table, codec_of, whole_key

_FEW: Final = 16
"""So many keys are cheaper to send along than to ask for the changes."""
_SURELY_SMALL: Final = commits.MAX_COMMIT_BYTES // 8
"""So many characters and bytes are within the limit, whatever UTF-8 and MessagePack add."""
_MOST_INNER_NAMES: Final = 8
_NO_RANGES: Final = ReadRanges()
"""Stays empty."""

Listing = tuple[list[tuple[str, bytes]], str | None, bool]
"""Whole keys with values, the last key that was looked at, and whether more follow."""


class Rerun(BaseException):
    """What a transaction has read has changed, so its function runs again. Let this pass."""


class HotName(NamedTuple):
    """A key or a prefix at which transactions can queue. Prefixes sort before keys."""

    is_key: bool
    text: str
    table: str
    """The prefix of its table."""

    def whole_table(self) -> HotName:
        """Return the name of its table."""
        return HotName(False, self.table, self.table)


class Attempt:
    """Its coroutines run on the caller's loop; the rest may run in the thread of a blocking caller."""

    # Most transactions have none of these, and each container costs them a percent.
    _hot: frozenset[str] = frozenset()
    _fences: tuple[tuple[str, int], ...] = ()
    _ranges = _NO_RANGES
    _is_prepared = False

    def __init__(self) -> None:
        self.is_open = True
        self.conflict: HotName | None = None
        """Once the run is lost: the key or prefix to queue at."""
        self.is_hot = False
        """True if the conflict is that another has the lock of that name."""
        self.failure: HostError | None = None
        """Why a read has failed. It counts also if the function catches it."""
        self.revision = 0
        """That at which all reads hold; after the commit, that of the last write."""
        self._process = os.getpid()
        self._epoch = 0
        self._keys: dict[str, int] = {}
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
        self._tables[prefix] = table
        if self._ranges is _NO_RANGES:
            self._ranges = ReadRanges()
        async with self._reading:
            stored, last, more = await self._fetch_pages(caller, prefix, after, limit)
        self.check_open()
        pairs = self._with_own_writes(Span(prefix, after, last if more else None), stored)
        if limit is not None and len(pairs) > limit:
            return pairs[:limit], pairs[limit - 1][0], True
        return pairs, pairs[-1][0] if pairs else after, more

    def _with_own_writes(self, span: Span, stored: list[tuple[str, bytes]]) -> list[tuple[str, bytes]]:
        found: dict[str, bytes | None] = dict(stored)
        for key, write in self._writes.copy().items():
            if span.covers(key):
                found[key] = write[0]
        return sorted((key, value) for key, value in found.items() if value is not None)

    async def _fetch_pages(self, caller: Caller, prefix: str, after: str | None, limit: int | None) -> Listing:
        """Read stored keys until they make a page, and a key follows that the transaction has not deleted."""
        stored: list[tuple[str, bytes]] = []
        last, kept = after, 0
        while True:
            self.check_open()
            rest = Span(prefix, last, None)
            deleted = {key for key, write in self._writes.copy().items() if write[0] is None and rest.covers(key)}
            count = commits.MAX_RANGE_KEYS + 1
            if limit is not None:
                count = min(count, max(0, limit - kept) + len(deleted))
            pairs, following = await self._fetch_page(caller, prefix, last, count)
            stored += pairs
            kept += sum(key not in deleted for key, _ in pairs)
            last = pairs[-1][0] if pairs else last
            if following is None:
                return stored, last, False
            is_paged = after is not None or limit is not None
            if is_paged and kept and following not in deleted:
                return stored, last, True

    def _check_reads(self) -> None:
        check_count(len(self._keys) + len(self._wanted) + len(self._ranges.spans) + 1, commits.MAX_READS, "reads")

    async def _fetch_page(
        self, caller: Caller, prefix: str, after: str | None, limit: int
    ) -> tuple[list[tuple[str, bytes]], str | None]:
        """Return a page of the stored keys, and the key that follows it."""
        page = await self._fetch(caller, (prefix, after, limit))
        assert page is not None
        pairs, newest, following = page
        span = Span(prefix, after, following)
        keys = [key for key, _ in pairs]
        if following is not None:
            keys.append(following)
            if pairs and self._ranges.count_with(span, keys) == commits.MAX_RANGE_KEYS + 1:
                return await self._fetch_last_page(caller, span, keys)
        if not self._ranges.touching(span):
            self._check_reads()
        self._ranges.add(span, keys, newest)
        self._values.update(pairs)
        return pairs, following

    async def _fetch_last_page(
        self, caller: Caller, span: Span, keys: list[str]
    ) -> tuple[list[tuple[str, bytes]], str | None]:
        """Read a page that fills the limit of ranges. The key that follows has no room there, and is read by itself."""
        *_, last, following = keys
        table = self._tables[span.prefix]
        self._check_reads()
        self._wanted.update({last: table, following: table})
        page = await self._fetch(caller, (span.prefix, span.after, len(keys) - 2))
        assert page is not None
        pairs, newest, found_last = page
        while self._wanted:
            await self._fetch(caller)
        value = self._values[last]
        if found_last != last or value is None or self._values[following] is None:
            self._take((Outcome.RANGE_CHANGED, span.prefix))
        assert value is not None
        pairs.append((last, value))
        self._ranges.add(Span(span.prefix, span.after, last), (key for key, _ in pairs), newest)
        self._values.update(pairs)
        return pairs, following

    async def _fetch(self, caller: Caller, page: tuple[str, str | None, int] | None = None) -> Page | None:
        """Read the first of the wanted keys, and a page. Raises Rerun."""
        wanted, changed = self._wanted.copy(), None
        if len(self._keys) + len(self._ranges.spans) + self._ranges.key_count > _FEW:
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
        return self._epoch, self._keys, self._ranges.as_sent() if self._ranges.spans else []

    def _judge(self, changed: Iterable[str]) -> Verdict:
        prefixes = tuple({span.prefix for span in self._ranges.spans})
        for key in changed:
            if key in self._keys:
                return Outcome.KEY_CHANGED, key
            for span in self._ranges.spans if key.startswith(prefixes) else ():
                if span.covers(key):
                    return Outcome.RANGE_CHANGED, span.prefix
        return commits.DONE

    def _take(self, verdict: Verdict) -> None:
        """Raise Rerun or LockLostError unless all is well."""
        outcome, name = verdict
        if not outcome:
            return
        if outcome is Outcome.FENCE_LOST:
            text = f"the lock {name!r} is not held any more, so the transaction has no effect"
            raise LockLostError(text, may_still_happen=False)
        if outcome is Outcome.OTHER_EPOCH:
            name = next(iter(self._tables), "")
        if outcome is Outcome.RANGE_CHANGED:
            self.conflict = self._range_name(name)
        else:
            self.conflict = HotName(True, name, name[: self._tables.get(name, 0)])
        raise Rerun

    # -- names to queue at

    def _range_name(self, prefix: str) -> HotName:
        table = self._tables.get(prefix, 0)
        return HotName(False, commits.scopes(prefix, table)[-1], prefix[:table])

    def _written_name(self, text: str) -> HotName:
        """Return the name of a written key, or of one of its scopes."""
        for key, (_, _, table) in self._writes.items():
            if text in commits.scopes(key, table):
                return HotName(False, text, key[:table])
        return HotName(True, text, text[: self._writes[text][2]])

    def range_names(self) -> list[HotName]:
        """Return the names whose locks keep writers from the ranges that were read."""
        return [self._range_name(span.prefix) for span in self._ranges.spans]

    def inner_names(self, name: HotName) -> list[HotName]:
        """Return the widest prefixes below `name` of the keys that were read. Such a prefix may be another table's,
        whose writers look for no lock above their table.
        """
        keys = [key for key in self._values if key.startswith(name.text)]
        inner = {scope for key in keys for scope in commits.scopes(key, len(name.text))[1:]}
        widest = sorted(inner, key=lambda scope: (scope.count("/"), scope))[:_MOST_INNER_NAMES]
        return [HotName(False, scope, name.table) for scope in widest]

    def has_read(self, key: str) -> bool:
        """Return True if the stored value of a whole key was read."""
        return key in self._values

    def writes_below(self, prefix: str) -> bool:
        """Return True if a key with this prefix is written."""
        return any(key.startswith(prefix) for key in self._writes)

    def rewrites(self, name: str) -> bool:
        """Return True if it writes what it has read of that key, or from the beginning of that prefix. Any two such
        transactions conflict, so a queue of them makes nobody wait who could have run beside the others.
        """
        if self.has_read(name) and name in self._writes:
            return True
        spans = [span for span in self._ranges.spans if span.prefix == name and span.after is None]
        return any(span.covers(key) for span in spans for key in self._writes)

    # -- the end

    @property
    def has_commit(self) -> bool:
        """False if `commit` has nothing to do."""
        return bool(self._writes or self._fences)

    async def commit(self, caller: Caller, held: list[str], must_queue: Callable[[str], bool] | None) -> HotName | None:
        """Apply the writes; or return the name whose lock holds them up, and then it may be called again.

        `held`: the names whose locks it has. `must_queue`: whether others of this process are ahead at a name.
        Raises Rerun, LockLostError, and as `call`.
        """
        if self._reading.locked():  # a read that the function has left behind must not report a conflict afterwards
            async with self._reading:
                pass
        if self.conflict is not None:
            raise Rerun
        fences, writes = list(self._fences), self._writes
        if not writes:
            await self._ask(caller, (0, {}, []), fences, 0, {}, None)
            return None
        if self.records.has_writes and not self._is_prepared:
            self._is_prepared = True
            self._wanted = {key: writes[key][2] for key in self.records.needed_keys() if key not in self._values}
            while self._wanted:
                await self._fetch(caller)
            self._keep_unknown_fields()
        reads = self._reads()
        if fences or held or reads[2] or self._size + self._written_bytes > _SURELY_SMALL:
            commits.check_limits(reads, fences, writes, held)
        if (self._hot or must_queue) and (name := self._look_for_queues(held, must_queue)):
            return name
        verdict, revision = await caller.call(PartsState.commit, reads, fences, writes, held)
        if outcome := verdict[0]:
            if outcome is Outcome.HOT:
                return self._written_name(verdict[1])
            self._take(verdict)
        self.revision = revision
        return None

    def _look_for_queues(self, held: list[str], must_queue: Callable[[str], bool] | None) -> HotName | None:
        """Spare the log a commit that would be refused, or would jump a queue of this process. Raises Rerun."""
        hot, self._hot = self._hot, frozenset()  # After a wait, what the reads have said of locks is out of date.
        for key, (_, _, table) in self._writes.items():
            if (name := commits.hot_name(key, table, held, hot.__contains__)) is not None:
                return self._written_name(name)
            for name in (*commits.scopes(key, table), key):
                if must_queue and must_queue(name) and (name == key or self.rewrites(name)):
                    self.conflict = self._written_name(name)
                    raise Rerun
        return None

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
