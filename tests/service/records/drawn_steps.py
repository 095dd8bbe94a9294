"""What a program does with its records, and what must come of it.

Each operation is written once and runs twice: on the program's objects in a transaction, and on the oracle's dicts.
Those have the fields of both versions, so each field stays with its record, wherever the record goes.
"""

import copy
from dataclasses import dataclass
from itertools import count
from random import Random

from drawn_records import ORDERED, SINGLE

FORMS = ("read", "copy", "deepcopy", "fresh")
KEYS = [(table, key) for table in ("open", "done") for key in "ab"]
FIRST_NUMBER = 1000
"""Each number that a program writes is new and at least this, so a lost or doubled field shows in the stored bytes."""


class NotApplicableError(Exception):
    """The operation needs a record or a free key that is not there."""


def need(condition):
    if not condition:
        raise NotApplicableError


class Dicts:
    """The calls of `Classes` on the oracle's records."""

    def __init__(self, version):
        self.version = version

    def build(self, shape, values):
        return dict(values)

    def get(self, shape, record, one):
        value = record.get(one.name, [] if one.inner else 0)
        if one.inner is None:
            return value
        return list(value) if one.container in ORDERED else sorted(value, key=lambda item: item["record_id"])

    def put(self, shape, record, one, value, in_place):
        return record | {one.name: value}

    def in_form(self, shape, record, form):
        return record

    def state_copy(self, *_):
        pass


def view(objects, shape, record):
    """Return what a version sees of a record, as plain dicts."""
    seen = {one.name: objects.get(shape, record, one) for one in shape.known(objects.version)}
    for one in shape.known(objects.version):
        if one.inner:
            seen[one.name] = [view(objects, one.inner, item) for item in seen[one.name]]
    return seen


def within(shape, record):
    """Yield an oracle's record and all records in it, with their shapes."""
    yield shape, record
    for one in shape.fields:
        for item in record.get(one.name, []) if one.inner else []:
            yield from within(one.inner, item)


def has_unknown(shape, record, version):
    return any(
        one.name in part and version not in one.versions for kind, part in within(shape, record) for one in kind.fields
    )


class Oracle:
    """Takes the place of a transaction, and collects what must be stored after it."""

    def __init__(self, shape, version, records):
        self._shape, self._version = shape, version
        self.records = copy.deepcopy(records)

    async def get(self, key):
        return self.records.get(key)

    def set(self, key, record):
        self.records[key] = record = copy.deepcopy(record)
        for shape, part in within(self._shape, record):
            for one in shape.known(self._version):  # a program stores its defaults, too
                part.setdefault(one.name, [] if one.inner else 0)

    def delete(self, key):
        self.records.pop(key, None)


@dataclass
class Step:
    operation: str
    form: str
    version: str
    key: tuple
    other: tuple
    number: int
    seed: int
    is_stated: bool
    """True if the program calls `copy_of` for each copy, and `tx.delete` before it overwrites a record."""


class Run:
    """One run of a step. `objects` is `Classes` or `Dicts`; given equal records, both make the same choices."""

    def __init__(self, step, shape, objects, tx):
        self.step, self.shape, self.objects, self.tx = step, shape, objects, tx
        self.random = Random(step.seed)
        self.numbers = count(FIRST_NUMBER * (step.number + 1))

    async def perform(self):
        await getattr(self, self.step.operation)()

    # -- whole records

    async def create(self):
        need(await self.tx.get(self.step.key) is None)
        self.tx.set(self.step.key, self._new(self.shape))

    async def create_twin(self):
        record = await self._read(self.step.key)
        need(await self.tx.get(self.step.other) is None)
        need(all(self.step.version in one.versions for one in self._all_fields()))
        self.tx.set(self.step.other, self._with_own_fields(self.shape, record))

    async def rewrite(self):
        record = self._in_form(await self._read(self.step.key))
        self.tx.set(self.step.key, self._changed(self.shape, record))

    async def replace(self):
        """Write a fresh object without a read."""
        if self.step.is_stated:
            self.tx.delete(self.step.key)
        self.tx.set(self.step.key, self._new(self.shape))

    async def delete(self):
        await self._read(self.step.key)
        self.tx.delete(self.step.key)

    async def delete_and_create(self):
        if self.random.random() < 0.5:
            await self._read(self.step.key)
        self.tx.delete(self.step.key)
        self.tx.set(self.step.key, self._new(self.shape))

    async def move(self):
        record = self._in_form(await self._read(self.step.key))
        need(await self.tx.get(self.step.other) is None)
        if self.random.random() < 0.5:
            record = self._changed(self.shape, record)
        if self.random.random() < 0.5:
            self.tx.delete(self.step.key)
            self.tx.set(self.step.other, record)
        else:
            self.tx.set(self.step.other, record)
            self.tx.delete(self.step.key)

    async def move_over(self):
        """Move a record to a key that may have another one."""
        self.tx.set(self.step.other, self._in_form(await self._read(self.step.key)))
        self.tx.delete(self.step.key)

    async def move_in_calls(self):
        """The caller makes a single call of each of these."""
        record = await self._read(self.step.key)
        need(await self.tx.get(self.step.other) is None)
        self.tx.set(self.step.other, self._changed_in_place(record))
        self.tx.delete(self.step.key)

    async def duplicate(self):
        self.tx.set(self.step.other, self._changed_in_place(await self._read(self.step.key)))

    async def swap(self):
        first, second = await self._read(self.step.key), await self._read(self.step.other)
        self.tx.set(self.step.key, self._changed_in_place(self._in_form(second)))
        self.tx.set(self.step.other, self._in_form(first))

    # -- nested records

    async def change_item(self):
        def change(one, items):
            place = self.random.randrange(len(items))
            items[place] = self._changed(one.inner, items[place])

        await self._edit(self.step.key, self._draw_path(), change)

    async def reorder_items(self):
        def rotate(one, items):
            need(len(items) > 1)
            items.append(items.pop(0))

        await self._edit(self.step.key, self._draw_path(ORDERED), rotate)

    async def add_item(self):
        def add(one, items):
            items.insert(self.random.randrange(len(items) + 1), self._new(one.inner))

        path = self._draw_path((*ORDERED, "set", "dict_by_id"))
        await self._edit(self.step.key, path, add)

    async def remove_item(self):
        path = self._draw_path((*ORDERED, "set", "dict_by_id", "optional"))
        await self._edit(self.step.key, path, lambda one, items: items.pop(self.random.randrange(len(items))))

    async def swap_items(self):
        """Exchange two nested records between the records of two keys."""
        path, taken = self._draw_path(), []
        first = self._in_form(await self._read(self.step.key))
        second = self._in_form(await self._read(self.step.other))
        for record in (first, second):
            shape, item = self.shape, record
            for one in path:
                need(items := self.objects.get(shape, item, one))
                shape, item = one.inner, items[0]
            taken.append(item)
        for key, record, item in ((self.step.key, first, taken[1]), (self.step.other, second, taken[0])):

            def exchange(one, items, item=item):
                self._need_other_id(one, items, item)
                items[0] = item

            self.tx.set(key, self._edited(self.shape, record, path, exchange))

    async def move_item(self):
        """Take a nested record from the record of one key, and add it to that of another."""
        path, taken = self._draw_path(("list", "tuple", "set", "dict_by_id")), []

        def add(one, items):
            self._need_other_id(one, items, taken[0])
            items.append(taken[0])

        await self._edit(self.step.key, path, lambda one, items: taken.append(items.pop()))
        await self._edit(self.step.other, path, add)

    # -- what the operations share

    async def _read(self, key):
        record = await self.tx.get(key)
        need(record is not None)
        return record

    def _in_form(self, record):
        result = self.objects.in_form(self.shape, record, self.step.form)
        if self.step.is_stated:
            self.objects.state_copy(self.shape, record, result)
        return result

    def _all_fields(self):
        return [one for shape in self.shape.shared_shapes() for one in shape.fields]

    def _new(self, shape):
        values = {}
        for one in shape.known(self.step.version):
            size = 1 if one.container in SINGLE else self.random.choice((1, 2, 3))
            values[one.name] = [self._new(one.inner) for _ in range(size)] if one.inner else next(self.numbers)
        return self.objects.build(shape, values)

    def _with_own_fields(self, shape, record):
        """Return a fresh record that differs only in fields which the other version lacks."""
        values = {}
        for one in shape.known(self.step.version):
            value = self.objects.get(shape, record, one)
            if len(one.versions) == 1:
                value = [self._new(one.inner)] if one.inner else next(self.numbers)
            elif one.inner:
                value = [self._with_own_fields(one.inner, item) for item in value]
            values[one.name] = value
        return self.objects.build(shape, values)

    def _put(self, shape, record, one, value):
        result = self.objects.put(shape, record, one, value, in_place=self.step.form != "copy")
        if self.step.is_stated:
            self.objects.state_copy(shape, record, result, one, value)
        return result

    def _changed(self, shape, record):
        numbers = [one for one in shape.known(self.step.version)[1:] if one.inner is None]
        return self._put(shape, record, self.random.choice(numbers), next(self.numbers))

    def _changed_in_place(self, record):
        """A copy whose original stays is like a new record, so a program that states nothing makes none."""
        if (self.step.is_stated or self.shape.is_mutable) and self.random.random() < 0.5:
            return self._changed(self.shape, record)
        return record

    def _need_other_id(self, one, items, item):
        ids = [self.objects.get(one.inner, record, one.inner.fields[0]) for record in (item, *items)]
        need(one.container not in ("set", "dict_by_id") or ids[0] not in ids[1:])

    def _draw_path(self, containers=None):
        paths = [[one] for one in self.shape.nested()]
        paths += [[outer, one] for (outer,) in paths for one in outer.inner.nested()]
        paths = [path for path in paths if containers is None or path[-1].container in containers]
        need(paths)
        return self.random.choice(paths)

    async def _edit(self, key, path, change):
        self.tx.set(key, self._edited(self.shape, self._in_form(await self._read(key)), path, change))

    def _edited(self, shape, record, path, change):
        one, *rest = path
        items = self.objects.get(shape, record, one)
        need(items)
        if rest:
            items[0] = self._edited(one.inner, items[0], rest, change)
        else:
            change(one, items)
        return self._put(shape, record, one, items)


OPERATIONS = {
    "create": ("fresh",),
    "create_twin": ("fresh",),
    "rewrite": FORMS,
    "replace": ("fresh",),
    "delete": ("read",),
    "delete_and_create": ("fresh",),
    "move": FORMS,
    "move_over": FORMS,
    "move_in_calls": ("read",),
    "duplicate": ("read",),
    "swap": FORMS,
    "change_item": FORMS,
    "reorder_items": FORMS,
    "add_item": FORMS,
    "remove_item": FORMS,
    "swap_items": FORMS,
    "move_item": FORMS,
}
"""Each operation, and the forms of the object that it writes."""
