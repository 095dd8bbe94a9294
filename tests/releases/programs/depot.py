"""A service with a secret, its nodes in one process. A release from 0.4 on writes, and today's code reads.

    depot.py write FOLDER FORM ADDRESS...    writes, prints what it sees as JSON, and dies
    depot.py read FOLDER FORM ADDRESS...     prints what each node shows

With the form `snapshots`, the founders have ids, and their directories a snapshot and later entries. With `log`, they
have no ids and no snapshot, so all entries are applied again. With `digest`, one node shows the parts of its first
digest, and the checksum of all replies up to it.
"""

import asyncio
import gc
import os
import sys
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any
from uuid import UUID

import msgspec
import pydantic

from pyraft.admin import AdminClient
from pyraft.host import Credential, GroupOptions, Secret
from pyraft.service import AsyncClient, CommandError, Service, Settings, State, Table, command, query

try:  # an internal module, so its path is no promise
    from pyraft.service.statemachine.machine import Machine
except ImportError:
    from pyraft.service.machine import Machine

MODE, FOLDER, FORM, ADDRESSES = sys.argv[1], Path(sys.argv[2]), sys.argv[3], sys.argv[4:]
DAY = 86400


class Colour(Enum):
    RED = "red"


class Cat(msgspec.Struct, tag=True):
    lives: int


class Dog(msgspec.Struct, tag=True, rename="camel"):
    good_since: date


@dataclass
class Crate:
    id: UUID
    colour: Colour
    place: tuple[float, float] | None
    price: Decimal


class Part(pydantic.BaseModel, frozen=True):
    name: str


class Order(pydantic.BaseModel):
    item: str = pydantic.Field(alias="Item")
    at: datetime
    price: Decimal
    tags: set[int]
    parts: frozenset[Part] = frozenset()
    raw: bytes = b""


MOMENT = datetime(2020, 2, 29, 1, 2, 3, 456, UTC)
VALUES = {
    "int": (int, -(2**63)),
    "text": (str, "größe\0"),
    "bytes": (bytes, bytes(range(256)) * 8),
    "decimal": (Decimal, Decimal("1.10")),
    "moment": (datetime, MOMENT),
    "local": (datetime, MOMENT.replace(tzinfo=None)),
    "span": (timedelta, timedelta(days=1, microseconds=1)),
    "set": (set[int], {1, 2}),
    "nested": (dict[int, list[float | None]], {2: [0.1, None], 1: []}),
    "any": (Any, {"a": [1, b"\xff", True]}),
    "pets": (list[Cat | Dog], [Cat(9), Dog(date(2019, 1, 2))]),
    "crate": (Crate, Crate(UUID(int=7), Colour.RED, (0.5, -1.0), Decimal("1E+3"))),
    "order": (Order, Order(Item="tea", at=MOMENT, price=Decimal("0.30"), tags={3}, raw=b"\xff")),
    "parts": (Order, Order(Item="kit", at=MOMENT, price=Decimal(0), tags=set(), parts={Part(name="lid")})),
}
TABLES = {name: Table(f"table/{name}/", annotation) for name, (annotation, _) in VALUES.items()}


class Depot(State):
    notes: list[str] = []  # noqa: RUF012
    loose: Any = None

    @command
    def note(self, text: str, times: int = 1) -> None:
        self.notes += [text] * times

    @command
    def ping(self, times: int = 1) -> None:
        """Is called last, so that the log has an omitted argument even if a late snapshot covers every `note`."""

    @command
    def faulty(self) -> None:
        """The reader has it corrected, so only the verdict in the log keeps it from counting."""
        self.notes.append("skipped")
        if MODE == "write":
            raise RuntimeError("a bug")

    @command
    def hopeless(self) -> None:
        self.notes.append("marked")
        raise RuntimeError("a bug")

    @command
    def forbid_snapshots(self) -> None:
        self.loose = Decimal("1.5")  # a snapshot would change it, so none is made

    @query
    def all_notes(self) -> list[str]:
        return self.notes


def service(number):
    own = {"founders": dict(enumerate(ADDRESSES, 1)), "node": number}
    if FORM == "log":
        own = {"founders": ADDRESSES, "advertise": ADDRESSES[number - 1]}
    settings = Settings(
        **own,
        data_dir=FOLDER / f"data-{number}",
        client_listen="127.0.0.1:0",
        admin_listen="127.0.0.1:0",
        tls=Secret.from_file(FOLDER / "secret"),
        tick_seconds=1 if FORM == "digest" else 0.05,  # after 50 quiet ticks, a later digest replaces the first
        group=GroupOptions(request_seconds=60),
    )
    return Service(Depot, settings=settings)


async def until(condition):
    while not condition():
        await asyncio.sleep(0.02)


async def fill(app, name, held):
    async def write_all(tx, lock):
        tx.fence(lock)
        await tx.items(TABLES["int"])
        for kind, (_, value) in VALUES.items():
            tx.set(TABLES[kind], name, value, ttl=DAY if kind == "text" else None)
        tx.delete(TABLES["int"], "deleted")

    await app.call(Depot.note, name)
    await app.table(TABLES["int"]).set("deleted", 0)
    await app.transact(write_all, await held.enter_async_context(app.lock(name, ttl=DAY)))
    await app.kv.set(f"plain/{name}", {"bytes": b"\xff"})
    await app.kv.set(f"expired/{name}", 0, ttl=0.05)
    async with app.turn(f"done-{name}", every=DAY):
        pass
    with suppress(KeyError):
        async with app.turn(f"failed-{name}", every=DAY):
            raise KeyError(name)
    while await app.kv.items("expired/"):
        await asyncio.sleep(0.02)


async def look(app):
    """Return all that is stored. The texts of the tables' values have their classes and digits, which `==` ignores."""
    tables = {kind: dict(await app.table(table).items()) for kind, table in TABLES.items()}
    assert tables == {kind: {"early": value, "late": value} for kind, (_, value) in VALUES.items()}, tables
    credential = Credential.from_file(FOLDER / "credential")
    async with AsyncClient(Depot, [node.client_address for node in nodes], tls=credential, seconds=60) as client:
        notes = await client.call(Depot.all_notes)
    async with AdminClient(app.node.admin_address, tls=Secret.from_file(FOLDER / "secret"), seconds=60) as admin:
        keys, locks, jobs = (await admin.keys()).items, (await admin.locks()).items, (await admin.jobs()).items
    values = await app.kv.items()

    def turn(one):
        return one and [one.number, one.token, one.who, one.began, one.ended, one.outcome, one.error]

    return {
        "level": app.node.level,
        "tables": repr(tables),
        "notes": [notes, await app.call(Depot.all_notes)],
        "keys": {key.name: [repr(values[key.name]), key.revision, key.size] for key in keys},
        "expiring": [
            key.name for key in keys if key.seconds_left is not None and DAY - 600 < key.seconds_left < DAY + 9
        ],
        "locks": {
            lock.name: [lock.holder.token, lock.holder.who, [one.token for one in lock.waiters]] for lock in locks
        },
        "jobs": {job.name: [job.turns, job.due_in > DAY - 600, turn(job.last), turn(job.last_failure)] for job in jobs},
    }


def marks():
    return set(FOLDER.glob("data-*/snapshots/*/failed-*/mark"))


async def write(apps):
    app, held = apps[0], AsyncExitStack()
    if FORM == "log":
        await app.call(Depot.forbid_snapshots)
    await until(lambda: len(app.node.group.members.voters) == len(apps))
    await fill(app, "early", held)
    with suppress(CommandError):
        await app.call(Depot.faulty)
    if FORM == "snapshots":
        for one in apps:
            await one.node.group.read()
            await one.node.group.snapshot()
    await fill(app, "late", held)
    async with AdminClient(app.node.admin_address, tls=Secret.from_file(FOLDER / "secret"), seconds=60) as admin:
        waiter = asyncio.create_task(held.enter_async_context(apps[1].lock("early", ttl=DAY)))
        while not (await admin.locks("early")).items[0].waiters:
            assert not waiter.done()
        if FORM == "snapshots":
            await admin.backup(FOLDER / "backup")
    seen = [await look(app)]

    # While a member is down, the others mark a call that fails, and wait for a verdict.
    await apps[2].stop()
    await app.call(Depot.ping)  # the others have a leader
    call, earlier = asyncio.create_task(app.call(Depot.hopeless)), marks()
    await until(lambda: len(marks() - earlier) == 2 or call.done())
    assert not call.done()
    return seen, held, waiter, call


def record_digests():
    """Return a list that gets what the host knows at each digest, even before the node has started."""
    recorded, digest = [], Machine.digest

    def recording(machine):
        (state,) = [one for one in gc.get_objects() if type(one).__name__ == "ReplicaState" and one.machine is machine]
        parts = [digest(machine), state.members.encode(), state.processes.summary(), state.clients.summary()]
        recorded.append({"index": state.index, "replies": state.replies_crc, "parts": parts})
        return parts[0]

    Machine.digest = recording
    return recorded


def stop_timers():
    """Stop the event loop's clock, so that the leader logs no further step of the leases' clock."""
    loop = asyncio.get_running_loop()
    now = loop.time()
    loop.time = lambda: now


async def first_digest(app, recorded):
    held, group = AsyncExitStack(), app.node.group
    await group.campaign()  # its ticks are slow
    if MODE == "write":
        await fill(app, "early", held)
        while not group.status().digest_index:  # the containers become larger than the window that a digest covers
            number = group.status().applied
            if number > 1000:  # the log must end at the digest's index
                stop_timers()
            await (app.kv.set(f"many/{number}", number) if number % 3 else app.call(Depot.note, str(number), 3))
    await group.read()
    return recorded[-1:], held


async def main():
    if MODE == "write":
        text = f"{Secret.generate()},{Secret.generate()}"  # as during a rotation
        for name, content in (("secret", text), ("credential", Secret(text).credential())):
            (FOLDER / name).touch(0o600)
            (FOLDER / name).write_text(content)
        (FOLDER / "authority").write_text(Secret(text).authority_pem())
    recorded = record_digests() if FORM == "digest" else []
    apps = [service(number) for number in range(1, len(ADDRESSES) + 1)]
    async with asyncio.timeout(100):
        nodes.extend(await asyncio.gather(*(app.start() for app in apps)))
        if FORM == "digest":
            seen, *_in_use = await first_digest(*apps, recorded)
        elif MODE == "write":
            seen, *_in_use = await write(apps)
        else:
            seen = [await look(app) for app in apps]
    print(msgspec.json.encode(seen).decode(), flush=True)
    os._exit(0)  # as a crash: the locks stay held


nodes = []
asyncio.run(main())
