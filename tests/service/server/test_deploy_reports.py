"""The deploys that the service's manual permits give no report of a changed state, and harmful ones give one.

Each row has edits of one program, as `old => new`. An edit that begins with `<` is in the program before the deploy
already.
"""

import sys
import types
from contextlib import suppress

import pytest
from last_stops import give_directories, reports_in

from pyraft.host import HostError
from pyraft.service import Service
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow

PROGRAM = """
from collections import Counter
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum, auto
from typing import Annotated, Any, NamedTuple
from msgspec import Meta, Struct, field, json
from pyraft.service import State, command, migration, query

PERCENT = 19
class Size(Enum): SMALL = auto(); LARGE = auto()
class Place(NamedTuple): row: int; seat: int
class Wish(Struct, forbid_unknown_fields=True): text: str
class Open(Struct, tag=True): pass
class Shut(Struct, tag=True): pass
@dataclass
class Order: item: str; cents: int; size: Size; place: Place; wish: Wish | None; currency: str = "EUR"
class Payment(Struct): cents: int
def tax_of(cents): return cents * PERCENT // 100

class Shop(State):
    orders: list[Order] = []
    stock: dict[str, int] = {}
    payments: list[Payment] = []
    tax: int = 0
    fee: Decimal = Decimal("0.5")
    limit: int = 10
    door: Open | Shut = field(default_factory=Open)
    deposit: Payment | None = None

    @migration(2)
    def take_deposit(self) -> None: self.deposit = Payment(500)

    @command
    def sell(self, order: Order, count: Annotated[int, Meta(lt=10)]) -> None:
        self.orders.append(order)
        self.stock[order.item] = self.stock.get(order.item, 0) - count
        self.payments += [Payment(order.cents), Payment(-1)]
        self.tax += tax_of(order.cents)
        self.door = Shut()
    # more

def order(item): return Order(item, 250, Size.LARGE, Place(1, 2), Wish("hot"))
"""

FIELD = "limit: int = 10 => limit: int = 10; "
MORE = "# more => # more\n    "
VERSION_3 = [
    FIELD + "prices: dict[str, int] = {}",
    MORE + "@migration(3)\n    def set_prices(self) -> None: self.prices = dict.fromkeys(self.stock, 100)",
    MORE + "@command(since=3)\n    def price(self, item: str) -> None: self.prices[item] = 1",
]
DIGEST = MORE + "def digest(self): return json.encode(self)"
CAPTURE = (
    MORE + "def capture(self): return lambda data=json.encode(self): data\n"
    "    @classmethod\n    def from_snapshot(cls, data): return json.decode(data, type=cls)"
)

PERMITTED = {
    "the same code": [],
    "a new field": [FIELD + "note: str = 'none'"],
    "a new query": [MORE + "@query\n    def taxes(self) -> int: return self.tax"],
    "a new version": VERSION_3,
    "a rollback before the upgrade": ["<" + FIELD + "note: str = ''", "; note: str = '' => "],
    "a command that changes behind a flag": [
        FIELD + "is_free: bool = False",
        MORE + "@migration(3)\n    def free(self) -> None: self.is_free = True",
        "+= tax_of => += 0 if self.is_free else tax_of",
    ],
    "a first digest": [DIGEST],
    "another digest": ["<" + DIGEST, "json.encode(self) => json.encode(self.orders)"],
    "a first capture": [CAPTURE],
    "a second format to load": ["<" + CAPTURE, "json.decode(data, => json.decode(data.removeprefix(b'2'),"],
    "an int that becomes a float": [
        "tax: int => tax: float",
        "Payment(Struct): cents: int => Payment(Struct): cents: float",
    ],
    "a new enum value": ["LARGE = auto() => LARGE = auto(); HUGE = auto()"],
    "a new member of a union": ["wish: Wish | None => wish: Wish | str | None"],
    "a new field of an argument": ['"EUR" => "EUR"; gift: bool = False'],
    "a longer named tuple": ["seat: int => seat: int; floor: int = 0"],
    "a longer strict struct": ["text: str => text: str; urgent: bool = False"],
    "another constraint": ["lt=10 => lt=100"],
    "a check that no logged call meets": ["self.orders.append => if count < 0: return\n        self.orders.append"],
    "a corrected Counter": ["<self.door = Shut() => self.stock = Counter(self.stock)", "Counter(self => dict(self"],
    "a corrected Any": [
        "<fee: Decimal => fee: Any",
        "<self.door = Shut() => self.fee = Decimal('0.7')",
        "fee: Any => fee: Decimal",
    ],
    "a corrected subclass": [
        "<def tax_of => class Refund(Payment): pass\ndef tax_of",
        "<Payment(-1) => Refund(-1)",
        "Payment(Struct): cents: int => Payment(Struct): cents: int; is_refund: bool = False",
        "Refund(-1) => Payment(-1, True)",
    ],
}

HARMFUL = {
    "a constant": ("Shop.tax", ["= 19 => = 21"]),
    "a helper's rounding": ("Shop.tax", ["cents * PERCENT // 100 => -(-cents * PERCENT // 100)"]),
    "a sign in a command": ("Shop.stock[]", ["- count => + count"]),
    "a new check in a command": (
        "Shop.orders",
        ["self.orders.append => if count > 1: return\n        self.orders.append"],
    ),
    "normalized keys": ("Shop.stock.keys()", ["stock[order.item] => stock[order.item.upper()]"]),
    "another order of a list": ("Shop.orders[].item", ["orders.append(order) => orders.insert(0, order)"]),
    "another member of a union": ("Shop.door", ["self.door = Shut() => self.door = Open()"]),
    "an edited migration": ("Shop.deposit.cents", ["Payment(500) => Payment(600)"]),
    "an emptied migration": ("Shop.deposit", ["self.deposit = Payment(500) => pass"]),
    "a default of the state": ("Shop.limit", ["limit: int = 10 => limit: int = 20"]),
    "a default that a command uses": (
        "Shop.payments[].unit",
        ["<Payment(Struct): cents: int => Payment(Struct): cents: int; unit: str = 'EUR'", "'EUR' => 'USD'"],
    ),
    "an enum value in front": ("Shop.orders[].size", ["SMALL = auto() => TINY = auto(); SMALL = auto()"]),
    "swapped fields of a named tuple": ("Shop.orders[].place.row", ["row: int; seat: int => seat: int; row: int"]),
}
SURVIVE_A_SNAPSHOT = ["an enum value in front", "swapped fields of a named tuple"]
"""A snapshot keeps the effect of earlier calls, so only these change its data."""


@pytest.fixture
def deploy(monkeypatch, tmp_path, caplog):
    """Return a function that deploys edits to three nodes, and returns the reports."""
    give_directories(monkeypatch, tmp_path)

    def load(name: str, edits: list[str]) -> types.ModuleType:
        text, path, module = PROGRAM, tmp_path / f"{name}.py", types.ModuleType(name)
        for old, new in (edit.removeprefix("<").split(" => ") for edit in edits):
            assert text.count(old) == 1, old
            text = text.replace(old, new)
        path.write_text(text)  # A `digest` needs its source file.
        monkeypatch.setitem(sys.modules, name, module)
        exec(compile(text, path, "exec"), vars(module))
        return module

    async def main(old, new, is_rolling, has_snapshot):
        nodes = await start_cluster(Service(old.Shop), size=3, replay=False)

        async def restart():
            for some in [[node] for node in nodes] if is_rolling else [nodes]:
                for node in some:
                    await node.stop()
                for node in some:
                    await node.restart(Service(new.Shop))
                await nodes.leader()

        for item in ("tea", "milk"):
            await nodes[1].call(old.Shop.sell, old.order(item), 2)
        for node in nodes:
            await node.version()
            if has_snapshot:
                with suppress(HostError, OSError):  # The rows "a corrected ..." begin with a state that is refused.
                    await node.run(node.node.group.snapshot())
                assert node.node.group.status().events["snapshot_made"] or node.node.machine.snapshot_problem
        await restart()
        await nodes[1].upgrade()
        await nodes[1].call(new.Shop.sell, new.order("salt"), 1)
        await restart()

    def run_deploy(edits, is_rolling, has_snapshot):
        old = load("shop_before", [edit for edit in edits if edit.startswith("<")])
        run(main(old, load("shop_after", edits), is_rolling, has_snapshot))
        return reports_in(caplog)

    return run_deploy


def way(is_rolling, has_snapshot, *marks):
    id = f"{'rolling' if is_rolling else 'at once'} with {'a' if has_snapshot else 'no'} snapshot"
    return pytest.param(is_rolling, has_snapshot, id=id, marks=marks)


FURTHER = pytest.mark.long, pytest.mark.extended


@pytest.mark.parametrize(
    ("is_rolling", "has_snapshot"),
    [way(True, True), way(False, False), way(True, False, *FURTHER), way(False, True, *FURTHER)],
)
@pytest.mark.parametrize("name", PERMITTED)
def test_permitted_deploy_is_not_reported(deploy, name, is_rolling, has_snapshot):
    assert deploy(PERMITTED[name], is_rolling, has_snapshot) == []


@pytest.mark.parametrize("is_rolling", [False, pytest.param(True, marks=FURTHER)])
@pytest.mark.parametrize(
    ("name", "has_snapshot"), [*((name, False) for name in HARMFUL), *((name, True) for name in SURVIVE_A_SNAPSHOT)]
)
def test_harmful_deploy_is_reported_once_on_each_node(deploy, name, has_snapshot, is_rolling):
    field, edits = HARMFUL[name]
    assert [field in report.split(", ") for report in deploy(edits, is_rolling, has_snapshot)] == [True] * 3
