"""Simulates a fault-free cluster in which a competing writer (the rival) hits moments that random workloads miss.

The rival writes between two reads of a transaction, during a write by an older program, and while a watch is not being
read.
"""

from __future__ import annotations

import asyncio
from contextvars import copy_context
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Final

from pyraft.service import HistoryLostError, Service, Table, Transaction, UnknownFieldsError, copy_of
from pyraft.service.api import AsyncStore
from pyraft.service.store import key_queries
from pyraft.service.store.state import StoreState
from rafttest.service.cluster import Cluster, start_cluster
from tests.simulators.service.invariants import Checker

_ROUNDS: Final = 8
_MANY: Final = 20
_KEYS: Final = "abcd"
_WRITE_SECONDS: Final = 0.008
"""The approximate duration of a transaction."""
_WATCH_TIMEOUT_SECONDS: Final = 1.0


@dataclass
class _OldRecord:
    number: int


@dataclass
class _NewRecord:
    number: int
    stamp: int = 0


_OLD: Final = Table("records/", _OldRecord)
_NEW: Final = Table("records/", _NewRecord)
_NUMBERS: Final = Table("numbers/", int)
_OTHERS: Final = Table("others/", int)

_Write = tuple[str, int | None]
"""A key and its new value; None means deleted."""


async def play_rivals(checker: Checker, random: Random) -> None:
    cluster = await start_cluster(Service(), random.choice((1, 3)), replay=False)
    await _ConflictingRun(checker, random, cluster).play()


class _ConflictingRun:
    """Runs a caller against a competing writer, the rival. Only the rival writes `_NUMBERS`, so its contents are
    known.
    """

    def __init__(self, checker: Checker, random: Random, cluster: Cluster) -> None:
        self._checker = checker
        self._random = random
        self._cluster = cluster
        callers: list[AsyncStore] = [cluster.client(), cluster.client(), *(node.node for node in cluster)]
        self._caller, self._rival = random.sample(callers, 2)
        self._numbers = count(1)
        self._stored: dict[str, int] = {}

    async def play(self) -> None:
        for _ in range(_ROUNDS):
            await self._change(list(_KEYS), deleted_share=0.2)
            await self._list_in_pages()
            await self._read_around_a_change()
            await self._write_beside_a_newer_model()
        await self._watch_with_pauses()

    async def _change(self, keys: list[str], deleted_share: float) -> list[_Write]:
        """Write or delete `keys` in one competing transaction, and return the writes."""
        writes: list[_Write] = []
        for key in keys:
            if key in self._stored and self._random.random() < deleted_share:
                del self._stored[key]
            else:
                self._stored[key] = next(self._numbers)
            writes.append((key, self._stored.get(key)))
        await self._rival.transact(_write, _NUMBERS, writes)
        return writes

    # -- pages

    async def _list_in_pages(self) -> None:
        limit = self._random.randint(1, len(_KEYS))
        listed: list[tuple[str, int]] = []
        after = None
        for _ in _KEYS:
            page = await self._caller.table(_NUMBERS).items(after=after, limit=limit)
            listed += page.items()
            after = page.last
            if not page.more:
                break
            if len(page) < limit:
                self._checker.note(f"short page to {after}", "pages cut by their size")
        if page.more or listed != sorted(self._stored.items()):
            self._checker.report("P35", f"pages of {limit} keys give {listed}; the table has {self._stored}")

    async def _read_around_a_change(self) -> None:
        """Check that a page agrees with the keys that the same transaction reads after a competing write."""
        random, runs = self._random, count()
        others, limit = random.choice((0, _MANY, _MANY)), random.randint(1, len(_KEYS))
        after = random.choice((None, None, *_KEYS[:2]))
        outside = copy_context()  # transactions cannot be nested

        async def read(tx: Transaction) -> None:
            await asyncio.gather(*(tx.get(_OTHERS, str(number)) for number in range(others)))
            page = await tx.items(_NUMBERS, after=after, limit=limit)
            if next(runs) == 0:
                beyond = [key for key in _KEYS if key > (page.last or "")]
                change = self._change(random.choice((beyond, [random.choice(_KEYS)])), deleted_share=0.9)
                await asyncio.create_task(change, context=outside)
            values = await asyncio.gather(*(tx.get(_NUMBERS, key) for key in _KEYS))
            pairs = [(key, value) for key, value in zip(_KEYS, values, strict=True) if value and key > (after or "")]
            self._checker.note(f"page {page} of {pairs}", "pages around a rival's change")
            if list(page.items()) != pairs[: len(page)] or page.more != (len(pairs) > len(page)):
                self._checker.report(
                    "P18", f"one attempt reads the page {page} with more={page.more}, and then {pairs}"
                )

        await self._caller.transact(read)

    # -- models

    async def _write_beside_a_newer_model(self) -> None:
        """Race writes with an old and a new record class. The new field `stamp` must survive in either commit order.

        Only a write that does not state its copy may be refused.
        """
        key, stamp = self._random.choice(_KEYS), next(self._numbers)
        way = self._random.choice(("table", "transaction", "transaction", "transaction that reads"))

        async def replace_record(tx: Transaction) -> None:
            record = _OldRecord(-stamp)
            if way == "transaction that reads":
                copy_of(await tx.get(_OLD, key), record)
            tx.set(_OLD, key, record)

        async def write_old() -> None:
            await asyncio.sleep(self._random.random() * _WRITE_SECONDS)
            try:
                if way == "table":
                    await self._caller.table(_OLD).set(key, _OldRecord(-stamp))
                else:
                    await self._caller.transact(replace_record)
            except UnknownFieldsError as error:
                if way == "transaction that reads":
                    self._checker.report("P34", f"an older program's stated copy is refused: {error}")

        async def write_new() -> None:
            await asyncio.sleep(self._random.random() * _WRITE_SECONDS)
            await self._rival.table(_NEW).set(key, _NewRecord(stamp, stamp))

        await asyncio.gather(write_old(), write_new())
        record = await self._rival.table(_NEW).get(key)
        self._checker.note(f"record {record}", "writes beside a newer model")
        if record is None or record.stamp != stamp:
            self._checker.report("P34", f"after an older program's write ({way}), {record} lacks the stamp {stamp}")

    # -- watches

    async def _watch_with_pauses(self) -> None:
        """Check that a watch that is read only after bursts of writes delivers whole transactions in its batches."""
        table, checker = self._caller.table(_NUMBERS), self._checker
        reached = (await table.items()).revision
        batches = table.watch(after=reached).batches()
        for _ in range(_ROUNDS):
            commits = await self._write_a_burst()
            is_forgotten = any(node.state(StoreState).keys.history.oldest > reached + 1 for node in self._cluster)
            try:
                while commits:
                    async with asyncio.timeout(_WATCH_TIMEOUT_SECONDS):
                        batch = await anext(batches)
                    self._take_commits(commits, [(change.key, change.value) for change in batch])
                    reached = batch[-1].revision
                checker.note(f"watched to {reached}", "watches beyond the history" if is_forgotten else "")
            except TimeoutError:
                checker.report("P5", f"a watch does not bring {commits}")
            except HistoryLostError:
                checker.note(f"lost after {reached}", "watches that fell too far behind")
                if not is_forgotten:
                    checker.report("P5", f"a watch has lost the changes after revision {reached}, which all nodes have")
                reached = (await table.items()).revision
                batches = table.watch(after=reached).batches()

    async def _write_a_burst(self) -> list[list[_Write]]:
        """Commit a few transactions to `_NUMBERS` and return their writes. Sometimes write to another table first."""
        random = self._random
        if random.random() < 0.5:
            await self._rival.transact(_write, _OTHERS, [(str(number), 0) for number in range(_MANY)])
        commits = []
        for _ in range(random.randint(1, 3)):
            keys = random.sample(_KEYS, random.randint(1, len(_KEYS)))
            commits.append(await self._change(keys, deleted_share=0.3))
        return commits

    def _take_commits(self, commits: list[list[_Write]], batch: list[_Write]) -> None:
        """Check that `batch` equals the first few `commits`, and remove those."""
        due = commits.pop(0)
        while commits and len(due) < len(batch):
            due += commits.pop(0)
        if batch != due:
            self._checker.report("P5", f"a watch brings the batch {batch}; expected {due}")
        if len(batch) > key_queries._CHANGES_AT_ONCE:
            self._checker.note(f"batch of {len(batch)}", "batches of several answers")


async def _write(tx: Transaction, table: Table[int], writes: list[_Write]) -> None:
    for key, value in writes:
        if value is None:
            tx.delete(table, key)
        else:
            tx.set(table, key, value)
