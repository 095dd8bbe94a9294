"""Command arguments lose no data in encoding, even between two versions of a program during a deployment."""

# ruff: noqa: RUF012, B006, UP014
import asyncio
import re
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from enum import Enum, Flag
from typing import Annotated, Literal, NamedTuple, TypedDict
from uuid import UUID, uuid4

import pytest
from msgspec import Meta, Struct, defstruct

from pyraft.host import NotServedError
from pyraft.service import ArgumentError, NewerVersionError, ResultError, Service, State, VersionError, command, query

pytest_plugins = ["pytest_pyraft"]


def program(kind):
    """Return a service whose one command stores values of a type."""

    class Desk(State):
        values: list[kind] = []

        @command
        def add(self, values: list[kind]) -> int:
            self.values += values
            return len(self.values)

    return Desk, Service(Desk)


def order(**more):
    return make_dataclass("Order", [("id", int), *((name, type(value), value) for name, value in more.items())])


async def deploy(nodes, service, *ids):
    for id in ids:
        await nodes[id].restart(service)
        await asyncio.sleep(3)


NOTED = order(note="none")
COLOUR = Enum("Colour", {"RED": "red", "BLUE": "blue"})
RIGHTS = Flag("Rights", "READ RUN")
PUT, CUT, GET = (defstruct(name, [("key", str)], tag=True) for name in ("Put", "Cut", "Get"))
PAIR = NamedTuple("Pair", [("a", int), ("b", int)])
STRICT = defstruct("Strict", [("a", int), ("b", int, 0)], forbid_unknown_fields=True)


class Tree(Struct):
    below: list["Tree"] = []


class NamedTree(Struct):
    below: list["NamedTree"] = []
    name: str = ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "harmless", "newer", "text"),
    [
        (order(), NOTED, [NOTED(1)], NOTED(2, ""), "str at `values[].note`"),
        (dict[str, order()], dict[str, NOTED], [{"a": NOTED(1)}], {"a": NOTED(2, "")}, "str at `values[][].note`"),
        (Tree, NamedTree, [NamedTree([NamedTree()])], NamedTree([NamedTree(name="a")]), "str at `values[].name`"),
        (Enum("Color", {"RED": "red"}), COLOUR, [COLOUR.RED], COLOUR.BLUE, "'blue' at"),
        (Flag("Rights", "READ"), RIGHTS, [RIGHTS.READ], RIGHTS.READ | RIGHTS.RUN, "2 at"),
        (Literal["a"], Literal["a", "b"], ["a"], "b", "'b' at"),
        (TypedDict("A", {"a": int}), TypedDict("B", {"a": int, "b": int}, total=False), [{"a": 1}], {"b": 1}, ".b`"),
        (PUT | CUT, GET | PUT | CUT, [CUT("a")], GET("a"), "a record(Get) at"),
        (tuple[str, int], tuple[str, int | None], [("a", 1)], ("a", None), "none at `values[][1]`"),
        (Annotated[int, Meta(le=5)], Annotated[int, Meta(le=9)], [], 9, "int le=9 at"),
        (NamedTuple("Pair", [("a", int)]), PAIR, [], PAIR(1, 0), ".b`"),
        (defstruct("Strict", [("a", int)], forbid_unknown_fields=True), STRICT, [], STRICT(1), ".b`"),
    ],
)
async def test_a_new_field_or_value_in_an_argument_is_refused_until_all_members_know_it(
    raft_cluster, old, new, harmless, newer, text
):
    nodes, (desk, service) = await raft_cluster(program(old)[1], replay=False), program(new)
    await deploy(nodes, service, 1)
    await nodes[1].run(nodes[1].node.group.transfer(1))
    for caller in (nodes[1], nodes.client(service)):
        await caller.call(desk.add, harmless)
        with pytest.raises(VersionError, match=re.escape(text)):
            await caller.call(desk.add, [*harmless, newer])
    await deploy(nodes, service, 2, 3)
    await nodes[1].call(desk.add, [newer])
    await asyncio.sleep(1)
    assert [node.state(desk).values for node in nodes] == [[*harmless, *harmless, newer]] * 3


async def test_a_leader_on_older_code_raises_version_error_for_an_argument_with_an_unknown_field(raft_cluster):
    nodes, (desk, service) = await raft_cluster(program(order())[1], replay=False), program(NOTED)
    with pytest.raises(VersionError, match="Order has no field 'note'"):
        await nodes.client(service).call(desk.add, [NOTED(1, "gift")])


@pytest.mark.parametrize(
    ("fields", "text"), [({"remark": "none"}, "was it renamed to remark"), ({}, "has no field note")]
)
async def test_replay_without_an_arguments_field_fails_unless_it_has_its_default(raft_cluster, caplog, fields, text):
    async def replay(value):
        nodes = await raft_cluster(service, size=1, replay=False)
        await nodes[1].call(desk.add, [value])
        await nodes.deploy(program(order(**fields))[1], kill=True)

    desk, service = program(NOTED)
    await replay(NOTED(1))
    assert caplog.text.count("dropped here: Order has no field 'note'") == 1
    with pytest.raises(NewerVersionError, match=text):
        await replay(NOTED(2, "gift"))


@dataclass
class Limits:
    daily: int = 0
    most: float = field(init=False, default=0)


@dataclass
class WeeklyLimits(Limits):
    weekly: int = 0


class OverdrawnError(Exception):
    limits: Limits

    def __init__(self, short: Decimal, days: tuple[int, int]) -> None:
        super().__init__("overdrawn")
        self.short, self.days, self.limits, self.other = short, days, Limits(3), (1, 2)


class Bank(State):
    tags: dict[str, list[str]] = {}
    limits: Limits | None = None

    @command
    def open(self, name: str, tags: list[str] = []) -> None:
        self.tags[name] = tags

    @command
    def tag(self, name: str, tag: str) -> dict[str, list[str]]:
        self.tags[name].append(tag)
        return self.tags

    @command
    def limit(self, limits: Limits) -> Limits:
        self.limits = limits
        return limits

    @command(raises=OverdrawnError)
    def draw(self) -> None:
        raise OverdrawnError(Decimal("1.50"), (1, 2))

    @query
    def everything(self) -> bytes:
        return bytes(17 << 20)

    @command
    def take_everything(self) -> bytes:
        return bytes(17 << 20)


@pytest.mark.slow
async def test_a_default_is_copied_for_each_call(raft_cluster):
    node = (await raft_cluster(Service(Bank)))[1]
    await node.call(Bank.open, "a")
    await node.call(Bank.tag, "a", "vip")
    await node.call(Bank.open, "b")
    assert await node.call(Bank.tag, "b", "new") == {"a": ["vip"], "b": ["new"]}


async def test_a_command_argument_with_a_field_that_its_declared_type_lacks_raises_argument_error(raft_cluster):
    node = (await raft_cluster(Service(Bank), size=1, replay=False))[1]
    for wrong, name in [({"dayly": 5}, "dayly"), (order()(1), "id"), (WeeklyLimits(1, 7), "weekly")]:
        with pytest.raises(ArgumentError, match=rf"Bank\.limit: Limits has no field '{name}'"):
            await node.call(Bank.limit, wrong)
    assert node.state(Bank).limits is None
    assert await node.call(Bank.limit, {"daily": 5}) == await node.call(Bank.limit, Limits(5)) == Limits(5)


async def test_attributes_of_a_commands_exception_reach_the_caller_with_their_annotated_types(raft_cluster):
    with pytest.raises(OverdrawnError) as caught:
        await (await raft_cluster(Service(Bank), size=1, replay=False))[1].call(Bank.draw)
    assert vars(caught.value) == {"short": Decimal("1.50"), "days": (1, 2), "limits": Limits(3), "other": [1, 2]}


async def test_a_query_result_that_is_too_long_for_a_client_raises_result_error(raft_cluster):
    with pytest.raises(ResultError, match=r"Bank\.everything has run, but its answer has \d+ bytes"):
        await (await raft_cluster(Service(Bank), size=1, replay=False)).client().call(Bank.everything)


async def test_a_command_result_too_large_for_a_client_raises_not_served_error_with_may_still_happen_set(raft_cluster):
    with pytest.raises(NotServedError, match="the limit is 16777216") as caught:
        await (await raft_cluster(Service(Bank), size=1, replay=False)).client().call(Bank.take_everything)
    assert caught.value.may_still_happen


@pytest.mark.slow
async def test_a_service_without_a_state_class_refuses_to_start_on_stored_state(raft_cluster):
    node = (await raft_cluster(Service(Bank), size=1, replay=False))[1]
    await node.call(Bank.open, "a")
    await node.run(node.node.group.snapshot())
    with pytest.raises(ValueError, match="was given no class"):
        await node.restart(Service())
    await node.restart(Service(Bank))
    assert await node.call(Bank.tag, "a", "kept") == {"a": ["kept"]}


@pytest.mark.slow
async def test_a_call_that_lacks_a_new_field_with_a_random_default_is_refused(raft_cluster):
    stamped = make_dataclass("Order", [("id", int), ("key", UUID, field(default_factory=uuid4))])
    (desk, old), (new_desk, new) = program(plain := order()), program(stamped)
    nodes = await raft_cluster(old, size=1, replay=False)
    await nodes[1].call(desk.add, [plain(1)])
    with pytest.raises(NewerVersionError, match=r"lacks values\[\]\.key, whose default differs"):
        await nodes.deploy(new, kill=True)
    await nodes[1].restart(old)
    with pytest.raises(NewerVersionError, match=r"Desk\.values\[\]\.key gets another value each time"):
        await nodes.deploy(new)
    nodes = await raft_cluster(new, size=1, replay=False)
    with pytest.raises(VersionError, match="whose default differs"):
        await nodes.client(old).call(desk.add, [plain(2)])
    assert await nodes[1].call(new_desk.add, [stamped(3)]) == 1
