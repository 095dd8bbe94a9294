"""Runs the manual's advice on changing a stored class against data that another version of the class has written.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

from collections import namedtuple
from dataclasses import make_dataclass
from decimal import Decimal

import pytest
from code_blocks import blocks_of, code_of, patched
from msgspec import defstruct

from pyraft.service import Service, State, StoredValueError, Table, command, query
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow

MODELS = "docs/service/changing-a-model.md"


async def only_node(app):
    return (await start_cluster(app, size=1, replay=False))[1]


def printed_repair(app):
    pytest.importorskip("pydantic")
    model = code_of(MODELS, "model.py")
    for block in blocks_of(MODELS, "diff"):
        model = patched(model, block.code)
    program = code_of(MODELS, "validate.py")
    names = {"app": app, "__name__": __name__}
    exec(model + program[program.index("async def repair") : program.index("async def main")], names)
    return names["repair"]


@pytest.mark.parametrize(
    ("stored", "repaired"),
    [
        pytest.param({"unitsSold": 7, "cents": 0}, {"unitsSold": 7, "cents": 1}, id="written under to_camel"),
        pytest.param({"note": "new", "cents": 0}, {"note": "new", "cents": 1}, id="an unknown field"),
        pytest.param({"cents": 300}, {"cents": 300}, id="corrected since the failed read"),
        pytest.param({}, {}, id="written before the field was added"),
    ],
)
def test_printed_repair_changes_nothing_but_an_invalid_price(stored, repaired):
    async def main():
        node = await only_node(Service())
        await node.kv.set("products/sample", {"name": "Sample"} | stored)
        await printed_repair(node)("sample")
        return await node.kv.get("products/sample")

    assert run(main()) == {"name": "Sample"} | repaired


def by_name(names):
    return make_dataclass("Line", [(name, int, 0) for name in names.split()])


def array_like(names):
    return defstruct("Line", [(name, int, 0) for name in names.split()], array_like=True)


def named_tuple(names):
    kind = namedtuple("Line", names, defaults=[0] * len(names.split()))
    kind.__annotations__ = dict.fromkeys(kind._fields, int)
    return kind


@pytest.mark.parametrize(
    ("kind", "fields", "outcome"),
    [
        (by_name, "sold tax cents", 250),
        (by_name, "cents", 250),
        (array_like, "sold cents tax", 250),
        (array_like, "sold tax cents", 0),
        (array_like, "cents", 7),
        (named_tuple, "sold cents tax", StoredValueError),
        (named_tuple, "cents", StoredValueError),
    ],
)
def test_both_versions_read_the_price_only_if_a_field_is_added_or_removed_as_allowed(kind, fields, outcome):
    old, new = (Table("lines/", kind(names), strict=True) for names in ("sold cents", fields))

    async def main():
        node = await only_node(Service())
        await node.table(old).set("old", old.type(sold=7, cents=250))
        await node.table(new).set("new", new.type(cents=250))
        try:
            await node.table(old).get("new")
            return (await node.table(new).get("old")).cents
        except StoredValueError:
            return StoredValueError

    assert run(main()) == outcome


def test_version_that_can_read_a_widened_field_still_rounds_it_when_it_writes_the_record():
    pydantic = pytest.importorskip("pydantic")
    old, new = (
        Table("accounts/", pydantic.create_model("Account", balance=(kind, ...), visits=(int, 0)), strict=True)
        for kind in (float, Decimal)
    )

    async def visit(tx):
        account = await tx.get(old, "ada")
        account.visits += 1
        tx.set(old, "ada", account)

    async def main():
        node = await only_node(Service())
        await node.table(new).set("ada", new.type(balance=Decimal("1.000000000000000001")))
        await node.transact(visit)
        return (await node.table(new).get("ada")).balance

    assert run(main()) == 1


def till(kind):
    class Till(State):
        lines: list[kind] = []  # noqa: RUF012

        @command
        def add(self, line: kind) -> None:
            self.lines.append(line)

        @query
        def total(self) -> int:
            return sum(line.cents for line in self.lines)

    return Till


@pytest.mark.parametrize("has_snapshot", [False, True], ids=["from the log", "from a snapshot"])
@pytest.mark.parametrize(("kind", "total"), [(by_name, 250), (array_like, 7), (named_tuple, 7)])
def test_restart_swaps_the_values_of_reordered_fields_unless_they_are_stored_by_name(kind, total, has_snapshot):
    line = kind("sold cents")
    old, new = till(line), till(kind("cents sold"))

    async def main():
        node = await only_node(Service(old))
        await node.call(old.add, line(sold=7, cents=250))
        if has_snapshot:
            await node.run(node.node.group.snapshot())
        await node.stop()
        await node.restart(Service(new))
        return await node.call(new.total)

    assert run(main()) == total


def numbers(kind):
    class Numbers(State):
        numbers: list[kind] = []  # noqa: RUF012

        @command
        def add(self, number: kind) -> None:
            self.numbers.append(number)

        @query
        def last(self) -> kind:
            return self.numbers[-1]

    return Numbers


@pytest.mark.parametrize("has_snapshot", [False, True], ids=["from the log", "from a snapshot"])
@pytest.mark.parametrize(("kind", "number"), [(int, 2**60 + 1), (float, 2**60)])
def test_restart_silently_converts_a_value_that_fits_the_new_type_of_its_field(kind, number, has_snapshot):
    old, new = numbers(int), numbers(kind)

    async def main():
        node = await only_node(Service(old))
        await node.call(old.add, 2**60 + 1)
        if has_snapshot:
            await node.run(node.node.group.snapshot())
        await node.restart(Service(new))
        return await node.call(new.last)

    assert run(main()) == number
