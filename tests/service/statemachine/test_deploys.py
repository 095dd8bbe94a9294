"""A deploy keeps the effect of each acknowledged call, or is refused with a way out that works.

Each row has edits of one program, as `edited_programs.before_and_after` takes them.
"""

import asyncio
import sys
import types

import msgspec
import pytest
from edited_programs import before_and_after, edited, loader

from pyraft.host import Versions
from pyraft.service import ChangeRefusedError, NewerVersionError, NotServedError, Service, VersionError
from pyraft.service.server import node as node_module
from pyraft.service.statemachine.protocol_versions import LEVELS
from rafttest.service import DeterminismError, run, start_cluster

pytest_plugins = ["pytest_pyraft"]
pytestmark = pytest.mark.slow

load = pytest.fixture(loader)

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

    @query
    def taxed(self) -> int: return self.tax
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

HARMLESS = {
    "the same code": [],
    "a new field": [FIELD + "note: str = 'none'"],
    "a new query": [MORE + "@query\n    def taxes(self) -> int: return self.tax"],
    "a new version": VERSION_3,
    "a rollback before the upgrade": ["<" + FIELD + "note: str = ''", "; note: str = '' => "],
    "a first digest": [DIGEST],
    "another digest": ["<" + DIGEST, "json.encode(self) => json.encode(self.orders)"],
    "a first capture": [CAPTURE],
    "a second format to load": ["<" + CAPTURE, "json.decode(data, => json.decode(data.removeprefix(b'2'),"],
    "a new enum value": ["LARGE = auto() => LARGE = auto(); HUGE = auto()"],
    "a new member of a union": ["wish: Wish | None => wish: Wish | str | None"],
    "a new field of an argument": ['"EUR" => "EUR"; gift: bool = False'],
    "a new command": [MORE + "@command\n    def refund(self) -> None: self.tax = 0"],
    "a log line": [
        "PERCENT = 19 => import logging; PERCENT = 19",
        "self.door = Shut() => self.door = Shut(); logging.debug('a')",
    ],
}

FOR_ALL_MEMBERS = {
    "a longer named tuple": ["seat: int => seat: int; floor: int = 0"],
    "a longer strict struct": ["text: str => text: str; urgent: bool = False"],
    "another constraint": ["lt=10 => lt=100"],
}
"""Their command is refused until all members have them."""

SAME_EFFECT = {
    "an int that becomes a float": [
        "tax: int => tax: float",
        "Payment(Struct): cents: int => Payment(Struct): cents: float",
    ],
    "a refactoring": ["self.tax += tax_of(order.cents) => self.tax = self.tax + order.cents * PERCENT // 100"],
    "a command that changes behind a flag": [
        FIELD + "is_free: bool = False",
        MORE + "@migration(3)\n    def free(self) -> None: self.is_free = True",
        "+= tax_of => += 0 if self.is_free else tax_of",
    ],
    "a check that no logged call meets": ["self.orders.append => if count < 0: return\n        self.orders.append"],
}

TAX = ["= 19 => = 21"]
EDITS = {
    "PERCENT": TAX,
    "tax_of": ["cents * PERCENT // 100 => -(-cents * PERCENT // 100)"],
    "self.sell": ["- count => + count"],
    "self.take_deposit": ["Payment(500) => Payment(600)"],
    "the field self.limit": ["limit: int = 10 => limit: int = 20"],
    "the field Payment.unit": ["<Struct): cents: int => Struct): cents: int; unit: str = 'EUR'", "'EUR' => 'USD'"],
}

MISREADINGS = {
    "the value of Size.LARGE": ["SMALL = auto() => TINY = auto(); SMALL = auto()"],
    "the position of Place.row": ["row: int; seat: int => seat: int; row: int"],
    "the position of Payment.cents": [
        "<Payment(Struct): cents: int => Payment(Struct, array_like=True): cents: int; fee: int = 0",
        "cents: int; fee: int = 0 => fee: int; cents: int = 0",
    ],
    "the default of Payment.unit": [
        "<Payment(Struct): cents: int => Payment(Struct, omit_defaults=True): cents: int; unit: str = 'EUR'",
        "'EUR' => 'USD'",
    ],
}


class Version:
    """One version of the shop."""

    def __init__(self, module, **options):
        self.module, self.Shop, self.app = module, module.Shop, Service(module.Shop, **options)

    async def sell(self, caller):
        await caller.call(self.Shop.sell, self.module.order("tea"), 2)


@pytest.fixture
def versions(load):
    return lambda edits: [Version(load(text)) for text in before_and_after(PROGRAM, edits)]


async def states(nodes):
    """Return the state of each node, as plain values."""
    for node in nodes:
        await node.version()
    return [msgspec.to_builtins(node.node.machine.states[""]) for node in nodes]


async def roll_under_calls(nodes, old, new):
    """Replace one node at a time, in order or by a kill, while the others take a call; return the number of calls."""
    client, count = nodes.client(old.app), 0
    for node in nodes:
        await node.stop() if node.id == 2 else node.kill()
        await old.sell(client)
        await node.restart(new.app)
        await node.version()
        await old.sell(client)
        count += 2
    return count


@pytest.mark.parametrize("name", [*HARMLESS, *SAME_EFFECT])
async def test_deploy_that_keeps_each_effect_rolls_without_a_refusal(raft_cluster, versions, name):
    old, new = versions((HARMLESS | SAME_EFFECT)[name])
    if name in SAME_EFFECT:
        new = Version(new.module, same_effect_as=[old.app.code_id])
    nodes = await raft_cluster(old.app, replay=False)
    count = await roll_under_calls(nodes, old, new)
    await nodes[1].upgrade()
    await nodes.add()
    assert [state["tax"] for state in await states(nodes)] == [47 * count] * 4


@pytest.mark.parametrize("name", FOR_ALL_MEMBERS)
async def test_wider_type_of_an_argument_takes_the_earlier_calls(raft_cluster, versions, name):
    old, new = versions(FOR_ALL_MEMBERS[name])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await old.sell(nodes[1])
    await nodes[1].restart(new.app)
    await new.sell(nodes[1])
    assert await nodes[1].call(new.Shop.taxed) == 2 * 47


@pytest.mark.parametrize("name", EDITS)
async def test_edit_after_a_kill_is_refused_and_starts_after_an_orderly_stop(raft_cluster, versions, name):
    old, new = versions(EDITS[name])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await old.sell(nodes[1])
    before = await states(nodes)
    with pytest.raises(NewerVersionError, match=rf"differs in {name}\. First start the earlier.*{old.app.code_id}"):
        await nodes.deploy(new.app, kill=True)
    await nodes[1].restart(old.app)
    await nodes.deploy(new.app)
    assert await states(nodes) == before
    await new.sell(nodes[1])


async def test_edited_default_is_refused_after_a_kill_although_no_command_has_run(raft_cluster, versions):
    old, new = versions(EDITS["the field self.limit"])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await nodes[1].kv.set("any", 1)
    with pytest.raises(NewerVersionError, match="other code for a new state"):
        await nodes.deploy(new.app, kill=True)
    await nodes[1].restart(old.app)
    await nodes.deploy(new.app)
    assert nodes[1].state(new.Shop).limit == 10


async def sell_and_idle(nodes, version):
    """Make a call, and wait until the nodes have recorded its outcome."""
    await version.sell(nodes[1])
    await asyncio.sleep(10)


UNSEEN = {
    "an import in a function": "return cents * PERCENT => from rates import percent; return cents * percent",
    "getattr": "cents * PERCENT // 100 => cents * getattr(__import__('rates'), 'percent') // 100",
}


@pytest.mark.parametrize("more", [[], HARMLESS["a new field"]], ids=["alone", "beside a new field"])
@pytest.mark.parametrize("name", UNSEEN)
async def test_edit_that_no_hash_shows_is_refused_by_its_outcome(raft_cluster, versions, monkeypatch, name, more):
    monkeypatch.setitem(sys.modules, "rates", rates := types.SimpleNamespace(percent=19))
    old, new = versions(["<" + UNSEEN[name], *more])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await sell_and_idle(nodes, old)
    rates.percent = 21
    for _ in range(2):
        with pytest.raises(NewerVersionError, match=r"another state.*earlier code and libraries"):
            await restart(nodes[1], new)
    rates.percent = 19
    await nodes[1].restart(old.app)
    assert await nodes[1].call(old.Shop.taxed) == 47
    await nodes[1].stop()
    rates.percent = 21
    await nodes[1].restart(new.app)
    await new.sell(nodes[1])
    assert await nodes[1].call(new.Shop.taxed) == 47 + 52


async def restart(node, version):
    """Start a node, and raise the error with which it stops."""
    await node.restart(version.app)
    await asyncio.sleep(3)
    if node.failure:
        raise node.failure


@pytest.mark.parametrize("own", [[], ["<" + DIGEST], ["<" + DIGEST, "<" + CAPTURE]], ids=["fields", "digest", "both"])
async def test_false_statement_of_the_same_effect_is_refused_after_a_kill(raft_cluster, versions, own):
    old, new = versions([*own, *TAX])
    nodes = await raft_cluster(old.app, replay=False)
    await sell_and_idle(nodes, old)
    with pytest.raises(NewerVersionError, match="another state"):
        await restart(nodes[3], Version(new.module, same_effect_as=[old.app.code_id]))
    await restart(nodes[3], old)
    assert [state["tax"] for state in await states(nodes)] == [47] * 3


OTHER_DIGESTS = {
    "a new field with a factory": [FIELD + "rates: list[int] = field(default_factory=lambda: [7])"],
    "a new field that its own digest covers": ["<" + DIGEST, '"EUR" => "EUR"; gift: bool = False'],
    "a capture that differs between processes": [
        "<" + CAPTURE.replace("json.encode(self)", "json.encode(self) + b' ' * PAD"),
        "<PERCENT = 19 => PERCENT = 19; PAD = 1",
        "PAD = 1 => PAD = 2",
    ],
}


@pytest.mark.parametrize("name", [*HARMLESS, *SAME_EFFECT, *OTHER_DIGESTS])
async def test_deploy_that_keeps_each_effect_starts_after_a_kill(raft_cluster, versions, name):
    old, new = versions((HARMLESS | SAME_EFFECT | OTHER_DIGESTS)[name])
    if name in SAME_EFFECT:
        new = Version(new.module, same_effect_as=[old.app.code_id])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await sell_and_idle(nodes, old)
    await nodes.deploy(new.app, kill=True)
    assert [state["tax"] for state in await states(nodes)] == [47]


@pytest.mark.parametrize("kill", [False, True])
async def test_edited_default_starts_if_only_keys_were_written_since_the_snapshot(raft_cluster, versions, kill):
    old, new = versions(EDITS["the field self.limit"])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await old.sell(nodes[1])
    await nodes[1].run(nodes[1].node.group.snapshot())
    await nodes[1].kv.set("any", 1)
    await asyncio.sleep(10)
    await nodes.deploy(new.app, kill=kill)
    assert nodes[1].state(new.Shop).limit == 10


async def test_correction_of_a_refused_snapshot_starts_although_it_changes_a_class(raft_cluster, versions):
    old, new = versions(["<self.door = Shut() => self.stock = Counter(self.stock)", "= Counter( => = dict("])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await sell_and_idle(nodes, old)
    with pytest.raises(NotServedError, match="would change the state"):
        await nodes[1].run(nodes[1].node.group.snapshot())
    await nodes.deploy(Version(new.module, same_effect_as=[old.app.code_id]).app)
    await nodes[1].run(nodes[1].node.group.snapshot())
    assert nodes[1].state(new.Shop).stock == {"tea": -2}


LATE = MORE + "@migration(2)\n    def raise_limit(self) -> None: self.limit = 20"
SINCE_2 = "<" + MORE + "@command(since=2)\n    def refund(self) -> None: self.tax = 0"
NO_MIGRATION = "@migration(2)\n    def take_deposit => def take_deposit"


@pytest.mark.parametrize("before", [[], [SINCE_2, "<" + NO_MIGRATION]], ids=["a second one", "the first one"])
async def test_migration_that_is_added_to_the_active_version_is_refused(raft_cluster, versions, before):
    old, late = versions([*before, LATE])
    _, corrected = versions([*before, LATE.replace("(2)", "(3)")])
    nodes = await raft_cluster(old.app, replay=False)
    await old.sell(nodes[1])
    await nodes[1].stop()
    for version in (late, Version(late.module, same_effect_as=[old.app.code_id])):
        with pytest.raises(NewerVersionError, match=r"Shop\.raise_limit would never run.*@migration\(3\)"):
            await restart(nodes[1], version)
    await restart(nodes[1], corrected)
    await nodes.deploy(corrected.app)
    await nodes[1].upgrade()
    assert [state["limit"] for state in await states(nodes)] == [20] * 3


OLD_MIGRATIONS = {
    "deleted": [SINCE_2, NO_MIGRATION],
    "deleted beside another": ["<" + LATE, NO_MIGRATION],
    "renamed": ["def take_deposit => def keep_deposit"],
    "edited": EDITS["self.take_deposit"],
}


@pytest.mark.parametrize("name", OLD_MIGRATIONS)
async def test_migration_that_has_run_may_change_and_be_rolled_back(raft_cluster, versions, name):
    old, new = versions(OLD_MIGRATIONS[name])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    for version in (new, old, new):
        await nodes.deploy(version.app)
        await version.sell(nodes[1])
    await nodes.deploy(new.app, kill=True)
    await nodes.deploy(old.app)
    await nodes.add()
    assert [(state["deposit"], state["tax"]) for state in await states(nodes)] == [({"cents": 500}, 3 * 47)] * 2


@pytest.mark.parametrize("name", MISREADINGS)
async def test_code_that_would_misread_a_snapshot_is_refused(raft_cluster, versions, name):
    old, new = versions(MISREADINGS[name])
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await old.sell(nodes[1])
    with pytest.raises(NewerVersionError, match=f"{name}.* would misread"):
        await nodes.deploy(new.app)
    await nodes[1].restart(Version(new.module, same_effect_as=[old.app.code_id]).app)


async def test_half_deployed_command_is_refused_until_the_deploy_ends_and_other_calls_go_on(raft_cluster, versions):
    old, new = versions(TAX)
    nodes = await raft_cluster(old.app, replay=False)
    await old.sell(nodes[1])
    await nodes[3].version()
    await nodes[3].stop()
    await nodes[3].restart(new.app)
    await asyncio.sleep(3)
    for version, caller in ((old, nodes[1]), (new, nodes[3]), (old, nodes.client())):
        with pytest.raises(VersionError, match=rf"differs in PERCENT.*{new.app.code_id} on the members \[3\]"):
            await version.sell(caller)
        await caller.kv.set("other", await caller.call(version.Shop.taxed))
    # A call that has passed the check just before is refused by the log.
    method = old.app.schema.find(old.Shop.sell)
    reply = await nodes[1].run(nodes[1].node.group.propose(method.encode((old.module.order("tea"), 1), {})))
    with pytest.raises(VersionError, match="has no effect"):
        method.result(reply)
    await nodes.deploy(new.app)
    await new.sell(nodes[2])
    await nodes.add()
    await nodes.deploy(old.app, rolling=False)
    await old.sell(nodes[4])
    assert [state["tax"] for state in await states(nodes)] == [47 + 52 + 47] * 4


@pytest.mark.parametrize("through_client", [False, True])
async def test_first_call_after_all_nodes_have_started_an_edit_is_not_refused(raft_cluster, versions, through_client):
    old, new = versions(TAX)
    nodes = await raft_cluster(old.app, replay=False)
    await old.sell(nodes[1])
    for node in nodes:
        await node.stop()
    for node in nodes:
        await node.restart(new.app)
    await new.sell(nodes.client() if through_client else nodes[1])
    assert [state["tax"] for state in await states(nodes)] == [47 + 52] * 3


async def test_node_that_has_missed_a_call_refuses_the_edit(raft_cluster, versions):
    old, new = versions(TAX)
    nodes = await raft_cluster(old.app, replay=False)
    await nodes[3].stop()
    await old.sell(nodes[1])
    await nodes[3].restart(new.app)
    await nodes.until(lambda: nodes[3].failure)
    assert all(words in str(nodes[3].failure) for words in ("differs in PERCENT", "stop its calls", "since="))
    await old.sell(nodes[1])
    await nodes[3].restart(old.app)
    assert [state["tax"] for state in await states(nodes)] == [2 * 47] * 3


async def test_edited_command_rolls_while_only_other_commands_are_called(raft_cluster, versions):
    old, new = versions([*TAX, "<" + MORE + "@command\n    def widen(self) -> None: self.limit += 1"])
    nodes = await raft_cluster(old.app, replay=False)
    client = nodes.client()
    await old.sell(client)
    for node in nodes:
        await node.stop()
        await client.call(old.Shop.widen)
        await restart(node, new)
    await new.sell(nodes[1])
    assert [(state["limit"], state["tax"]) for state in await states(nodes)] == [(13, 47 + 52)] * 3


@pytest.fixture
def at_version_3(monkeypatch):
    """Let new clusters begin at protocol version 3."""

    async def raise_to_3(group, is_new):
        if group.level_status().current < 3:
            await group.propose(LEVELS.request(3))

    monkeypatch.setattr(node_module, "raise_level", raise_to_3)
    monkeypatch.setattr("rafttest.service.cluster.LEVELS", Versions(3))


async def test_call_is_refused_for_another_default_while_the_log_names_no_code(raft_cluster, versions, at_version_3):
    old, new = versions(["<lt=10)]) => lt=10)] = 1)", "] = 1) => ] = 2)"])
    nodes = await raft_cluster(old.app, replay=False)
    await nodes[3].restart(new.app)
    await asyncio.sleep(3)
    await old.sell(nodes[1])
    with pytest.raises(VersionError, match="another default for count"):
        await nodes[1].call(old.Shop.sell, old.module.order("tea"))


async def test_calls_from_before_the_log_named_code_are_not_replayed_by_an_edit(raft_cluster, versions, at_version_3):
    old, new = versions(TAX)
    nodes = await raft_cluster(old.app, size=1, replay=False)
    await old.sell(nodes[1])
    await nodes[1].upgrade()
    await asyncio.sleep(1)
    await nodes[1].kv.set("any", 1)
    with pytest.raises(NewerVersionError, match="differs in PERCENT"):
        await nodes.deploy(new.app, kill=True)


async def test_upgrade_is_refused_while_the_members_have_other_migrations(raft_cluster, load):
    old, one, other = (
        Version(load(edited(PROGRAM, edits))) for edits in ([], VERSION_3, [*VERSION_3, "k, 100 => k, 1"])
    )
    nodes = await raft_cluster(old.app, replay=False)
    await nodes.deploy(one.app)
    await nodes[3].restart(other.app)
    await asyncio.sleep(3)
    with pytest.raises(ChangeRefusedError, match=r"the upgrade to version 3, which differs in self\.set_prices"):
        await nodes[1].upgrade()
    assert await nodes[1].version() == 2
    await nodes.deploy(one.app)
    assert await nodes[1].upgrade() == 3


PAID = "Struct): cents: int => Struct): cents: int; is_paid: bool = False"
PAY = MORE + "@command\n    def pay(self) -> None: self.payments[0].is_paid = True"
BY_POSITION = ["<Payment(Struct) => Payment(Struct, array_like=True)", PAID.replace("Struct)", "=True)")]
NEW_FIELDS = {
    "is_paid": [PAID, PAY],
    "#2": [*BY_POSITION, PAY],
    "is_paid, which is another class's default": [PAID, PAY, FIELD + "is_paid: bool = True"],
}


@pytest.mark.parametrize("name", NEW_FIELDS)
async def test_rollback_drops_a_new_field_only_while_it_has_its_default(raft_cluster, versions, name):
    old, new = versions([*NEW_FIELDS[name], "tax: int = 0 => tax: int = 0; share: float = 0"])
    nodes = await raft_cluster(new.app, size=1, replay=False)
    await new.sell(nodes[1])
    await nodes.deploy(old.app)
    await nodes.deploy(new.app)
    await nodes[1].call(new.Shop.pay)
    with pytest.raises(NewerVersionError, match=rf"a value for Payment\.{name.partition(',')[0]}"):
        await nodes.deploy(old.app)
    await nodes[1].restart(new.app)
    assert nodes[1].state(new.Shop).payments[0].is_paid


@pytest.mark.parametrize("method", ["pay", "owes"])
async def test_client_with_parameters_in_another_order_is_refused_and_one_with_other_names_is_served(
    raft_cluster, load, method
):
    def version(parameters):
        body = f"(self, {parameters}) -> int: return 1"
        return Version(load(edited(PROGRAM, [f"{MORE}@command\n    def pay{body}\n    @query\n    def owes{body}"])))

    nodes = await raft_cluster(version("source: str, target: str").app, size=1, replay=False)
    swapped, renamed = version("target: str, source: str"), version("payer: str, target: str")
    with pytest.raises(VersionError, match=rf"{method} has the parameters \(source, target\)"):
        await nodes.client(swapped.app).call(getattr(swapped.Shop, method), source="ada", target="bob")
    assert await nodes.client(renamed.app).call(getattr(renamed.Shop, method), "ada", "bob") == 1


async def test_member_that_shares_its_state_with_no_quorum_serves_only_the_built_in_calls(raft_cluster, versions):
    shop, _ = versions([])
    nodes = await raft_cluster(shop.app, replay=False)
    await shop.sell(nodes[1])
    await asyncio.sleep(1)
    for node in nodes:
        node.state(shop.Shop).tax = node.id
    await nodes[1].kv.set("any", 1)
    await nodes.until(lambda: all(len(node.node.group.status().differing) == 2 for node in nodes))
    for caller in (*nodes, nodes.client(seconds=2)):
        with pytest.raises(NotServedError, match="no quorum shares it"):
            await shop.sell(caller)
        with pytest.raises(NotServedError, match="no quorum shares it"):
            await caller.call(shop.Shop.taxed)
        await caller.kv.set("any", 2)
    for id in (3, 2):
        await nodes[1].run(nodes[1].node.group.transfer(1))
        await nodes.remove(id)
    await shop.sell(nodes[1])
    assert await nodes[1].call(shop.Shop.taxed) == 1 + 47


async def test_members_that_agree_serve_on_and_the_stop_of_one_that_differs_saves_nothing(raft_cluster, versions):
    shop, _ = versions([])
    nodes = await raft_cluster(shop.app, replay=False)
    nodes[3].state(shop.Shop).tax = 1
    await nodes[1].kv.set("any", 1)
    await nodes.until(lambda: list(nodes[1].node.group.status().differing) == [3])
    await shop.sell(nodes[1])
    await nodes[3].stop()
    await nodes[3].restart()
    await nodes.until(lambda: not any(node.node.group.status().differing for node in nodes))
    assert await nodes[3].call(shop.Shop.taxed) == 47


@pytest.mark.long
def test_test_cluster_replays_each_call_with_the_code_that_has_applied_it(versions, tmp_path, monkeypatch):
    async def main(old, new):
        nodes = await start_cluster(old.app, size=1)
        await old.sell(nodes[1])
        await nodes.deploy(new.app)
        await new.sell(nodes[1])

    monkeypatch.syspath_prepend(tmp_path)
    run(main(*versions(TAX)))
    with pytest.raises(DeterminismError, match=r"differs first at Shop\.sell"):
        run(main(*versions(["+= tax_of(order.cents) => += hash(order.item) % 1000"])))
    with pytest.raises(DeterminismError, match="NAMES differs between processes"):
        run(main(*versions(["= 19 => = 19; NAMES = list(set('abcdefgh'))", "- count => - len(NAMES)"])))
