"""A service accepts an argument or a result that serialization only normalises, and refuses one that it changes."""

from dataclasses import dataclass, field
from typing import NamedTuple
from uuid import uuid4

import attrs
import msgspec
import pytest

from pyraft.host import Request
from pyraft.service import ArgumentError, ResultError, Service, State, command, query
from pyraft.service.statemachine.machine import Machine, begin
from pyraft.service.statemachine.protocol_versions import LEVELS


@dataclass
class Item:
    name: str
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        self.name, self.tags = self.name.strip(), sorted(self.tags)

    def tax(self):
        return 19


@dataclass
class ItemOfLine(Item):
    name: str = "unnamed"

    @classmethod
    def parse(cls, line):
        name, *tags = line.split()
        return cls(name, tags)

    def line(self):
        return " ".join([self.name, *self.tags])


class Book(Item):
    def tax(self):
        return 7


class Basket(msgspec.Struct):
    items: dict[str, list[Item]]
    count: int = 0

    def __post_init__(self):
        self.count = sum(map(len, self.items.values()))


class GiftBasket(Basket):
    pass


@attrs.define
class Mail:
    address: str

    def __attrs_post_init__(self):
        self.address = self.address.lower()


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class RoundPrice(Price):
    pass


@dataclass
class Ticket:
    number: str = ""

    def __post_init__(self):
        self.number = uuid4().hex


class Row(msgspec.Struct, array_like=True):
    key: str


class LongRow(Row):
    value: str


class Point(NamedTuple):
    x: int
    y: int = 0


def changed(value, **fields):
    for name, new in fields.items():
        setattr(value, name, new)
    return value


def echo(annotation):
    """Return a service whose command says what it has got."""

    class Echo(State):
        @command
        def show(self, value: annotation) -> str:
            return repr(value)

    return Echo


async def call(raft_cluster, cls, method, *arguments):
    return await (await raft_cluster(Service(cls), size=1, replay=False))[1].call(method, *arguments)


HARMLESS = {
    "subclass": (Item, ItemOfLine.parse("tea green"), Item("tea", ["green"])),
    "nested subclass": (Basket, Basket({"a": [Item("x"), ItemOfLine("y")]}), Basket({"a": [Item("x"), Item("y")]})),
    "subclass of a struct": (Basket | None, GiftBasket({}), Basket({})),
    "sorted": (Item, changed(Item("milk"), tags=["white", "cold"]), Item("milk", ["cold", "white"])),
    "nested": (list[Item], [changed(Item(""), name=" a ")], [Item("a")]),
    "derived": (Basket, changed(Basket({}), items={"a": [Item("x")]}), Basket({"a": [Item("x")]})),
    "attrs": (Mail, changed(Mail(""), address="A@B"), Mail("a@b")),
    "filled in": (Point, (1,), Point(1, 0)),
}


@pytest.mark.parametrize(("annotation", "sent", "arrives"), HARMLESS.values(), ids=HARMLESS)
async def test_argument_that_serialization_only_normalises_is_accepted_with_a_warning(
    annotation, sent, arrives, raft_cluster, caplog
):
    cls = echo(annotation)
    assert await call(raft_cluster, cls, cls.show, sent) == repr(arrives)
    assert "Echo.show: value" in caplog.text


HARMFUL = {
    "overridden method": (list[Item], [Book("x")]),
    "further field": (Row, LongRow("k", "v")),
    "multiplied again": (Price, Price(3)),
    "multiplied again in a subclass": (Price, RoundPrice(3)),
    "drawn again": (Ticket, Ticket()),
    "rounded": (float, 2**60 + 1),
}


@pytest.mark.parametrize(("annotation", "sent"), HARMFUL.values(), ids=HARMFUL)
async def test_argument_whose_meaning_changes_in_serialization_is_refused(annotation, sent, raft_cluster):
    cls = echo(annotation)
    with pytest.raises(ArgumentError, match=r"comes back|has no field"):
        await call(raft_cluster, cls, cls.show, sent)


class Shelf(State):
    @query
    def item(self) -> Item:
        return changed(Item("milk"), tags=["white", "cold"])

    @query
    def price(self) -> Price:
        return Price(3)

    @command
    def take(self) -> Item:
        return self.item()


async def test_query_raises_result_error_only_if_serialization_changes_the_meaning_of_its_result(raft_cluster):
    assert await call(raft_cluster, Shelf, Shelf.item) == Item("milk", ["cold", "white"])
    with pytest.raises(ResultError, match="another value"):
        await call(raft_cluster, Shelf, Shelf.price)


def test_replaying_a_command_gives_the_reply_defined_by_the_protocol_version_active_at_its_log_index():
    schema = Service(Shelf).schema
    take, machine = schema.find(Shelf.take), Machine(schema)
    log = [begin("c", 1, 1), take.encode((), {}), LEVELS.request(2), take.encode((), {})]
    log += [LEVELS.request(3), take.encode((), {})]
    _, first, _, second, _, third = machine.apply([Request(index, 1, data) for index, data in enumerate(log, 1)])
    assert take.result(first) == take.result(third) == Item("milk", ["cold", "white"])
    assert second == (
        b"\2has run, but result.tags[] comes back with another value "
        b"(loading sets it, or its annotation cannot hold it)"
    )
