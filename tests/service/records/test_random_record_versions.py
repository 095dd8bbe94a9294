"""Two versions of a drawn application share tables. Each acknowledged field stays on its record and under one name, or
a typed error is raised and nothing is committed.

`drawn_records.py` draws the classes, and `drawn_steps.py` has the operations and the oracle.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

pytest.importorskip("pydantic")

from drawn_records import NEW, OLD, Classes, describe, draw_application
from drawn_steps import (
    FIRST_NUMBER,
    KEYS,
    OPERATIONS,
    Dicts,
    NotApplicableError,
    Oracle,
    Run,
    Step,
    has_unknown,
    view,
)

from pyraft.service import Service, StoredValueError, Table, UnknownFieldsError
from rafttest.service import run, start_cluster

STEPS = 16


class InTransaction:
    """Gives a transaction the calls of `Oracle`."""

    def __init__(self, tx, tables):
        self._tx, self._tables = tx, tables

    async def get(self, key):
        return await self._tx.get(self._tables[key[0]], key[1])

    def set(self, key, record):
        self._tx.set(self._tables[key[0]], key[1], record)

    def delete(self, key):
        self._tx.delete(self._tables[key[0]], key[1])


class InSingleCalls:
    """The same for single calls; `write` makes those that write."""

    def __init__(self, node, tables):
        self._tables = {name: node.table(table) for name, table in tables.items()}
        self._writes = []

    async def get(self, key):
        return await self._tables[key[0]].get(key[1])

    def set(self, key, record):
        self._writes.append(lambda: self._tables[key[0]].set(key[1], record))

    def delete(self, key):
        self._writes.append(lambda: self._tables[key[0]].delete(key[1]))

    async def write(self):
        for write in self._writes:
            await write()


def numbers_in(value):
    if isinstance(value, dict | list | tuple):
        return [number for one in (value.values() if isinstance(value, dict) else value) for number in numbers_in(one)]
    return [value] if isinstance(value, int) and value >= FIRST_NUMBER else []


def with_fax(value, ids):
    """Return a stored value with a field that both versions have removed, in each of these records that has names."""
    if isinstance(value, list):
        return [with_fax(one, ids) for one in value]
    if not isinstance(value, dict):
        return value
    inner = {name: with_fax(one, ids) for name, one in value.items()}
    return inner | {"fax": ""} if value.get("record_id", value.get("recordId")) in ids else inner


def touched(step, records):
    return [records[key] for key in (step.key, step.other) if key in records]


class Application:
    """Both programs of a seed, and the records that they have been promised."""

    def __init__(self, node, seed, outcomes):
        self.node, self.seed, self.outcomes = node, seed, outcomes
        self.random = Random(seed)
        self.shape = draw_application(self.random)
        self.classes = {version: Classes(self.shape, version) for version in (OLD, NEW)}
        keywords = Random(f"keywords {seed}")
        self.keywords = {"removed": ["fax"] if keywords.random() < 0.3 else []}
        self.planted = {}
        self.tables = {
            version: {name: Table(f"{seed}/{name}/", classes.top, **self.keywords) for name in ("open", "done")}
            for version, classes in self.classes.items()
        }
        self.may_be_unreadable = any(one.is_respelled or one.is_resized_tuple for one in self.shape.shared_shapes())
        self.records = {}
        self.history = [self.keywords]

    async def play(self):
        try:
            for number in range(0, 2 * STEPS, 2):
                step = await self._draw_step(number)
                if step.operation != "move_in_calls" and self.random.random() < 0.25:
                    await self._take_both(step, await self._draw_step(number + 1))
                else:
                    await self._take(step)
                await self._check()
                if self.keywords["removed"]:
                    await self._plant_removed_field()
        except Exception as error:
            error.add_note("\n".join([f"seed {self.seed}", describe(self.shape), *map(str, self.history)]))
            raise

    def _numbers_seen_by(self, version):
        return set(numbers_in([view(Dicts(version), self.shape, record) for record in self.records.values()]))

    async def _plant_removed_field(self):
        # What is within an unknown field is kept as it is, so only the records that both versions see get one.
        ids = self._numbers_seen_by(OLD) & self._numbers_seen_by(NEW)
        for key in await self.node.kv.items(f"{self.seed}/"):
            item = await self.node.kv.find(key)
            if item.revision != self.planted.get(key):
                assert "fax" not in repr(item.value), "a write has kept a removed field"
                self.planted[key] = await self.node.kv.set(key, with_fax(item.value, ids))

    async def _draw_step(self, number):
        while True:
            operation = "create" if len(self.records) < 2 else self.random.choice(list(OPERATIONS))
            form, version = self.random.choice(OPERATIONS[operation]), self.random.choice((OLD, NEW))
            keys, seed = self.random.sample(KEYS, 2), self.random.getrandbits(32)
            step = Step(operation, form, version, *keys, number, seed, is_stated=self.random.random() < 0.6)
            with suppress(NotApplicableError):
                await self._expect(step, self.records)
                return step

    async def _expect(self, step, records):
        """Return the records after a step."""
        oracle = Oracle(self.shape, step.version, records)
        await Run(step, self.shape, Dicts(step.version), oracle).perform()
        return oracle.records

    async def _take_both(self, first, second):
        """Let the second step commit between the first one's function and its commit."""
        has_run, may_commit = asyncio.Event(), asyncio.Event()

        async def pause():
            has_run.set()
            await may_commit.wait()

        async def take_first():
            try:
                await self._take(first, pause)
            finally:
                has_run.set()

        self.history.append("the next two at once")
        task = asyncio.create_task(take_first())
        try:
            await has_run.wait()
            await self._take(second)
        finally:
            may_commit.set()
            await task

    async def _take(self, step, pause=None):
        classes, tables = self.classes[step.version], self.tables[step.version]
        seen = self.records

        async def function(tx):
            nonlocal seen
            seen = self.records
            await Run(step, self.shape, classes, InTransaction(tx, tables)).perform()
            if pause:
                await pause()

        refusal = None
        try:
            if step.operation == "move_in_calls":
                calls = InSingleCalls(self.node, tables)
                await Run(step, self.shape, classes, calls).perform()
                await calls.write()
            else:
                await self.node.transact(function)
        except NotApplicableError:  # the other step has come first
            return
        except (UnknownFieldsError, StoredValueError) as error:
            refusal = error
        self.history.append(f"{step}: {refusal!r}")
        await self._judge(step, refusal, seen)

    async def _judge(self, step, refusal, seen):
        """`seen` are the records when the function last ran. A refusal may rest on those, or on the present ones."""
        if self._meets_unknown(step, self.records) and not self.may_be_unreadable:
            self.outcomes[step.operation, "refused" if refusal else "done"] += 1
        if refusal is None:
            self.records = await self._expect(step, self.records)
        elif not self.may_be_unreadable:
            assert isinstance(refusal, UnknownFieldsError), "a record that fits is unreadable"
            states = [records for records in (seen, self.records) if self._meets_unknown(step, records)]
            assert states, "refused, though no record has an unknown field"
            writes_copies = step.form != "read" or not all(one.is_mutable for one in self.shape.shared_shapes())
            assert writes_copies, "refused, though only objects that were read are written"
            if "the write changes nothing" in str(refusal):  # It may be meant to store a default.
                key = tuple(refusal.key.split("/")[1:])
                is_kept = [await self._keeps(step, records, key) for records in states]
                assert any(is_kept), "refused, though the write changes its record"
            else:
                assert not step.is_stated, "refused, though the program has stated where the fields belong"

    async def _keeps(self, step, records, key):
        with suppress(NotApplicableError):
            return (await self._expect(step, records))[key] == records[key]

    def _meets_unknown(self, step, records):
        return any(has_unknown(self.shape, record, step.version) for record in touched(step, records))

    async def _check(self):
        stored = await self.node.kv.items(f"{self.seed}/")
        stored = {tuple(key.split("/")[1:]): value for key, value in stored.items()}
        assert stored.keys() == self.records.keys()
        for key, record in self.records.items():
            detail = f"{key} is {stored[key]}, and should be {record}"
            assert sorted(numbers_in(stored[key])) == sorted(numbers_in(record)), f"lost or doubled: {detail}"
            readers = 0
            for version, classes in self.classes.items():
                with suppress(*[StoredValueError] * self.may_be_unreadable):
                    read = await self.node.table(self.tables[version][key[0]]).get(key[1])
                    expected = view(Dicts(version), self.shape, record)
                    assert view(classes, self.shape, read) == expected, f"misread by {version}: {detail}"
                    readers += 1
            assert readers, f"no version can read it: {detail}"


def play(seeds):
    """Return how often each operation was done and refused when it met unknown fields."""
    outcomes = Counter()

    async def main():
        nodes = await start_cluster(Service(), size=1, replay=False)
        for seed in seeds:
            await Application(nodes[1].node, seed, outcomes).play()

    run(main())
    return outcomes


def assert_mostly_done(outcomes):
    print(
        *(f"{name}: {outcomes[name, 'done']} done, {outcomes[name, 'refused']} refused" for name in OPERATIONS),
        sep="\n",
    )
    for name in OPERATIONS.keys() - {"create_twin"}:  # only a version that knows all fields creates a twin
        assert outcomes[name, "done"] > outcomes[name, "refused"] / 3, name


@pytest.mark.long
def test_random_writes_by_different_class_versions_never_lose_duplicate_or_misplace_a_field():
    assert_mostly_done(play(range(60)))


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("first", range(1000, 5000, 500))
def test_writes_by_different_class_versions_never_lose_duplicate_or_misplace_a_field_in_4000_seeds(first):
    assert_mostly_done(play(range(first, first + 500)))
