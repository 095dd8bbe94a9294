"""Runs the advice on changing a service's commands and their types through a restart or a rolling deploy.

A test takes the printed code where there is some. Where the advice is prose, a variant that ignores it shows the harm.
"""

from contextlib import nullcontext
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal

import pytest
from msgspec import Meta, defstruct
from printed_code import shop
from record_kinds import array_like, by_name, named_tuple
from service_steps import deploy, only_node

from pyraft.host import NewerVersionError
from pyraft.service import CommandError, NotServedError, Service, State, VersionError, command, query
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


# -- edits


ONE_CUP = "msgspec.field(default_factory=lambda: {'cup': 1})"


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param("    @migration(2)\n", "", id="a deleted migration"),
        pytest.param("stock, 100", "stock, 120", id="a constant"),
        pytest.param("{}\n    prices", f"{ONE_CUP}\n    prices", id="a default"),
        pytest.param("(raises=KeyError)", "", id="raises"),
        pytest.param("    @command(raises=KeyError)\n", "", id="a deleted command"),
        pytest.param("count: int", "count: bool", id="a type"),
    ],
)
def test_edit_is_refused_after_a_kill_and_keeps_the_prices_after_an_orderly_stop(old, new):
    first, second, third = shop(1), shop(2), shop(2, (old, new))

    async def main():
        nodes = await start_cluster(first.app, size=1, replay=False)
        await nodes[1].call(first.Shop.add, "tea", 3)
        with pytest.raises(KeyError):
            await nodes[1].call(first.Shop.remove, "coffee")
        await nodes.deploy(second.app, kill=True)
        await nodes[1].upgrade()
        with pytest.raises(NewerVersionError):
            await nodes.deploy(third.app, kill=True)
        await nodes[1].restart(second.app)
        await nodes.deploy(third.app)
        return await nodes[1].call(third.Shop.price_list)

    assert run(main()) == {"tea": 100}


UNDECLARED = ("(raises=KeyError)", "")


NEW_COMMAND = """    @command(since=2, raises=KeyError)
    def take(self, item: str) -> int:
        return self.stock.pop(item)

    @query
"""


@pytest.mark.parametrize(
    ("edits", "error"),
    [
        ([UNDECLARED, ("    @query\n", NEW_COMMAND)], CommandError),
        ([], VersionError),
        ([UNDECLARED, ("pop(item", "pop(item, 0")], VersionError),
    ],
    ids=["a new command", "declared in place", "corrected in place"],
)
def test_call_that_would_fail_during_the_rolling_deploy_of_a_correction_stops_no_node(edits, error):
    old, new = shop(1, UNDECLARED), shop(1, *edits)

    async def main():
        nodes = await start_cluster(old.app, replay=False)
        await deploy([nodes[1]], new.app)
        with pytest.raises(error):
            await nodes[1].call(new.Shop.remove, "coffee")
        assert await nodes[1].call(new.Shop.add, "tea", 1) == 1

    run(main())


# -- types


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


@pytest.mark.parametrize("kind", [by_name, array_like, named_tuple])
def test_snapshot_loads_with_reordered_fields_only_if_they_are_stored_by_name(kind):
    line = kind("sold cents")
    old, new = till(line), till(kind("cents sold"))

    async def main():
        node = await only_node(old)
        await node.call(old.add, line(sold=7, cents=250))
        await node.stop()
        with nullcontext() if kind is by_name else pytest.raises(NewerVersionError, match="the position of"):
            await node.restart(Service(new))
            assert await node.call(new.total) == 250

    run(main())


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
@pytest.mark.parametrize(
    ("before", "after", "value", "converts"),
    [
        (int, float, 2**60 + 1, True),
        (float, Decimal, 0.1, True),
        (float, float | int, 1.0, True),
        (Decimal, str, Decimal("2.5"), True),
        (str, date, "2020-01-01", True),
        (int, Enum("Size", "small large"), 2, True),
        (dict[str, list[int]], dict[str, list[float]], {"a": [1]}, True),
        (defstruct("Box", [("width", int)]), defstruct("Box", [("width", float)]), {"width": 1}, True),
        (
            dict[str, defstruct("Box", [("width", int)])],
            dict[str, defstruct("Box", [("width", int)]) | list[defstruct("Box", [("width", float)])]],
            {"a": {"width": 1}},
            False,
        ),
        (int, int | None, 1, False),
        (int, int | float, 1, False),
        (int, Any, 1, False),
        (float, float | Literal["none"], 1.5, False),
        (Literal["a"], str, "a", False),
        (list[int], Annotated[list[int | str], Meta(max_length=9)], [1], False),
    ],
)
def test_restart_is_refused_only_if_a_new_type_would_convert_values(before, after, value, converts, has_snapshot):
    old, new = numbers(before), numbers(after)

    async def main():
        nodes = await start_cluster(Service(old), size=1, replay=False)
        node = nodes[1]
        await node.call(old.add, value)
        stored = await node.call(old.last)
        if has_snapshot:
            await node.run(node.node.group.snapshot())
        if converts:
            with pytest.raises(NewerVersionError, match="differs in the type of"):
                await nodes.deploy(Service(new), kill=True)
        await node.restart(Service(old if converts else new))
        assert repr(await node.call((old if converts else new).last)) == repr(stored)

    run(main())


def sizes(names):
    return Enum("Size", names)  # numbered as by auto()


def box(names):
    return defstruct("Box", [(name, int, 0) for name in names.split()], array_like=True)


def journal(kind, describe):
    class Journal(State):
        lines: list[str] = []  # noqa: RUF012

        @command
        def add(self, value: kind) -> list[str]:
            self.lines.append(describe(value))
            return self.lines

        @query
        def read(self) -> list[str]:
            return self.lines

    return Journal


SIZE, BOX = sizes("small large"), box("width height")


@pytest.mark.parametrize(
    ("old", "value", "describe", "right", "wrong"),
    [
        (SIZE, SIZE.large, lambda size: size.name, sizes("small large medium"), sizes("small medium large")),
        (BOX, BOX(1, 2), lambda box: str(box.height), box("width height depth"), box("width depth height")),
    ],
    ids=["enum value", "field"],
)
def test_addition_is_refused_unless_earlier_calls_keep_their_meaning(old, value, describe, right, wrong):
    async def survives(new):
        before, after = journal(old, describe), journal(new, describe)
        nodes = await start_cluster(Service(before), size=1, replay=False)
        acknowledged = await nodes[1].call(before.add, value)
        await nodes.deploy(Service(after), kill=True)
        return await nodes[1].call(after.read) == acknowledged

    assert run(survives(right))
    with pytest.raises(NewerVersionError, match="differs in the field"):
        run(survives(wrong))


# -- a command that fails


def ledger(ignores):
    class Ledger(State):
        shares: list[int] = []  # noqa: RUF012

        @command
        def split(self, cents: int, people: int) -> list[int]:
            if not ignores(cents, people):
                self.shares.append(cents // people)
            return self.shares

    return Ledger


@pytest.mark.parametrize(
    ("ignores", "kept"),
    [(lambda _, people: people == 0, [-2, 3]), (lambda *numbers: min(numbers) <= 0, [3])],
    ids=["only the calls that fail", "also a call that has succeeded"],
)
def test_correction_after_a_voter_is_lost_keeps_earlier_calls_only_if_it_keeps_their_effect(ignores, kept):
    faulty, corrected = ledger(lambda *_: False), ledger(ignores)

    async def main():
        nodes = await start_cluster(Service(faulty), replay=False)
        leader, (follower, lost) = await nodes.leader(), await nodes.followers()
        await leader.call(faulty.split, -4, 2)
        lost.kill()
        with pytest.raises(NotServedError):
            await leader.call(faulty.split, 1, 0)
        for node in (follower, leader):
            await node.restart(Service(corrected, same_effect_as=[Service(faulty).code_id]))
        return await nodes.client(Service(corrected)).call(corrected.split, 3, 1)

    assert run(main()) == kept


def test_call_that_succeeded_on_another_member_survives_only_with_the_code_of_that_member():
    def fail_if_negative(cents, _):
        if cents < 0:
            raise KeyError(cents)

    right, faulty = ledger(lambda *_: False), ledger(fail_if_negative)
    stated = [Service(right).code_id]

    async def main(corrected):
        nodes = await start_cluster(Service(right), replay=False)
        leader, (follower, _) = await nodes.leader(), await nodes.followers()
        await follower.restart(Service(faulty, same_effect_as=stated))
        await follower.call(faulty.split, 0, 1)
        await leader.call(right.split, -4, 2)
        await nodes.until(lambda: follower.failure is not None)
        await follower.restart(Service(corrected, same_effect_as=[*stated, Service(faulty).code_id]))
        return await follower.call(corrected.split, 3, 1)

    assert run(main(right)) == [0, -2, 3]
    with pytest.raises(AssertionError, match="have different states"):
        run(main(ledger(lambda cents, _: cents < 0)))
