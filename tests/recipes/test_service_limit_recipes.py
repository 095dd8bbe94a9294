"""Runs the threaded counter, and the advice of the service's limits page, through the faults that they must survive.

Where the advice is prose, a wrong variant shows that the fault bites.
"""

import asyncio
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from enum import Enum
from functools import cached_property

import pytest
from code_blocks import code_of
from msgspec import Struct, defstruct
from msgspec.msgpack import decode, encode

from pyraft.processes import free_ports
from pyraft.service import (
    AsyncClient,
    BlockingClient,
    BlockingNode,
    NotServedError,
    Service,
    Settings,
    State,
    Table,
    command,
    connect,
    query,
)
from pyraft.service.state import mark_of
from rafttest.service import run, start_cluster

pytestmark = pytest.mark.slow


async def only_node(state=None):
    return (await start_cluster(Service(state), size=1, replay=False))[1]


async def take_snapshot(node):
    await node.run(node.node.group.snapshot())


def test_threaded_counter_keeps_the_increments_that_others_make_while_it_is_paused(tmp_path, monkeypatch):
    """Clients take the place of the nodes. The pause comes after a read, as the write is about to be sent."""
    address, printed = f"127.0.0.1:{free_ports(1)[0]}", []
    settings = Settings(data_dir=tmp_path, listen="127.0.0.1:0", client_listen=address)

    def run_program(client):
        monkeypatch.setattr("pyraft.service.BlockingNode", lambda _: client)
        exec(code_of("docs/service/clients.md", "threaded.py"), {"print": printed.append})

    class Paused(AsyncClient):
        has_read = False

        async def call(self, method, /, *args, **kwargs):
            if mark_of(method).kind == "query":
                self.has_read = True
            elif self.has_read and not printed:
                run_program(connect(addresses=address))  # This blocks the event loop, and so all renewals.
            return await super().call(method, *args, **kwargs)

    with BlockingNode(Service(settings=settings)):
        run_program(BlockingClient(Paused(addresses=address)))
    assert printed == [10, 20]


@pytest.mark.parametrize("is_deep", [True, False], ids=["nested values copied", "shallow copy"])
def test_restart_applies_each_call_once_only_if_the_capture_copies_nested_values(is_deep):
    class Carts(State):
        carts: dict[str, list[int]] = {}  # noqa: RUF012

        @command
        def add(self, item: int) -> None:
            self.carts.setdefault("ann", []).append(item)

        @query
        def items(self) -> list[int]:
            return self.carts["ann"]

        def capture(self):
            carts = {name: list(items) if is_deep else items for name, items in self.carts.items()}
            return lambda: encode(carts)

        @classmethod
        def from_snapshot(cls, data):
            return cls(decode(data))

        def digest(self):
            return encode(len(self.carts))

    async def fill(node):
        for item in range(60):
            await node.call(Carts.add, item)
            await asyncio.sleep(0.005)

    async def main():
        node = await only_node(Carts)
        asyncio.get_running_loop().thread_seconds = lambda: 0.02
        filling = asyncio.create_task(fill(node))
        await asyncio.sleep(0.2)
        await take_snapshot(node)
        await filling
        await node.restart()
        return await node.call(Carts.items)

    assert (run(main()) == list(range(60))) == is_deep


@pytest.mark.parametrize("is_whole", [True, False], ids=["digest of all data", "digest of one field"])
def test_field_that_the_capture_forgets_survives_a_restart_only_if_the_digest_covers_it(is_whole):
    class Till(State):
        sales: int = 0
        cents: int = 0

        @command
        def sell(self, cents: int) -> int:
            self.sales += 1
            self.cents += cents
            return self.cents

        def capture(self):
            sales = self.sales
            return lambda: encode(sales)

        @classmethod
        def from_snapshot(cls, data):
            return cls(decode(data))

        def digest(self):
            return encode(self if is_whole else self.sales)

    async def main():
        node = await only_node(Till)
        await node.call(Till.sell, 5)
        await asyncio.gather(take_snapshot(node), return_exceptions=True)
        await node.restart()
        return await node.call(Till.sell, 1)

    assert run(main()) == (6 if is_whole else 1)


@dataclass
class CartWithField:
    notes: list[str] = field(default_factory=list)


@dataclass
class CartWithCache:
    @cached_property
    def notes(self):
        return []


@pytest.mark.parametrize(("kind", "kept"), [(CartWithField, ["gift", "fragile"]), (CartWithCache, ["fragile"])])
def test_attribute_that_a_command_changes_survives_a_snapshot_only_as_a_field(kind, kept):
    class Shop(State):
        carts: dict[str, kind] = {}  # noqa: RUF012

        @command
        def note(self, text: str) -> list[str]:
            notes = self.carts.setdefault("ann", kind()).notes
            notes.append(text)
            return notes

    async def main():
        node = await only_node(Shop)
        await node.call(Shop.note, "gift")
        await take_snapshot(node)
        await node.restart()
        return await node.call(Shop.note, "fragile")

    assert run(main()) == kept


@pytest.mark.parametrize(("is_utc", "day"), [(True, 2), (False, 1)], ids=["stored in UTC", "stored in local time"])
def test_local_day_survives_a_snapshot_only_if_the_time_is_stored_in_utc(is_utc, day):
    tokyo = timezone(timedelta(hours=9))

    class Till(State):
        opened: datetime | None = None
        days: list[int] = []  # noqa: RUF012

        @command
        def open(self, at: datetime) -> None:
            self.opened = at if is_utc else at.astimezone(tokyo)

        @command
        def sell(self) -> list[int]:
            self.days.append((self.opened.astimezone(tokyo) if is_utc else self.opened).day)
            return self.days

    async def main():
        node = await only_node(Till)
        await node.call(Till.open, datetime(2027, 1, 1, 20, tzinfo=UTC))
        await take_snapshot(node)
        assert await node.call(Till.sell) == [2]
        await node.restart()
        return await node.call(Till.sell)

    assert run(main()) == [day, day]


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
        (float, 1, str, float | None, float | int),
    ],
    ids=["enum value", "field", "member of a union"],
)
def test_restart_keeps_earlier_calls_only_if_an_addition_keeps_their_meaning(old, value, describe, right, wrong):
    async def survives(new):
        before, after = journal(old, describe), journal(new, describe)
        node = await only_node(before)
        acknowledged = await node.call(before.add, value)
        await node.restart(Service(after))
        return await node.call(after.read) == acknowledged

    assert run(survives(right))
    assert not run(survives(wrong))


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
            await node.restart(Service(corrected))
        return await nodes.client(Service(corrected)).call(corrected.split, 3, 1)

    assert run(main()) == kept


def test_call_that_succeeded_on_another_member_survives_only_with_the_code_of_that_member():
    def fail_if_negative(cents, _):
        if cents < 0:
            raise KeyError(cents)

    right, faulty = ledger(lambda *_: False), ledger(fail_if_negative)

    async def main(corrected):
        nodes = await start_cluster(Service(right), replay=False)
        leader, (follower, _) = await nodes.leader(), await nodes.followers()
        await follower.restart(Service(faulty))
        await follower.call(faulty.split, 0, 1)
        await leader.call(right.split, -4, 2)
        await nodes.until(lambda: follower.failure is not None)
        await follower.restart(Service(corrected))
        return await follower.call(corrected.split, 3, 1)

    assert run(main(right)) == [0, -2, 3]
    with pytest.raises(AssertionError, match="have different states"):
        run(main(ledger(lambda cents, _: cents < 0)))


class Product(Struct):
    sold: int


class ProductWithNote(Product):
    note: str = ""


@pytest.mark.parametrize(("advice", "note"), [("wait", "fragile"), ("name it in removed", ""), ("delete first", "")])
def test_field_that_another_running_version_uses_survives_only_if_its_removal_waits(advice, note):
    theirs = Table("products/", ProductWithNote)
    ours = Table("products/", Product, removed=["note"] if advice == "name it in removed" else [])

    async def sell(tx):
        product = await tx.get(ours, "tea")
        if advice == "delete first":
            tx.delete(ours, "tea")
        tx.set(ours, "tea", Product(product.sold + 1))

    async def main():
        node = await only_node()
        await node.table(theirs).set("tea", ProductWithNote(0, "fragile"))
        await node.transact(sell)
        return await node.table(theirs).get("tea")

    assert run(main()) == ProductWithNote(1, note)


def test_transaction_that_its_caller_has_timed_out_can_still_commit():
    sales = Table("sales/", int)

    async def sell(tx):
        tx.set(sales, "tea", 1)

    async def main():
        node = await (await start_cluster(Service(), replay=False)).leader()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.transact(sell), 0.001)
        await asyncio.sleep(1)
        return await node.table(sales).get("tea")

    assert run(main()) == 1
