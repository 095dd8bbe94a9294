"""A table does not list, watch or write the keys of a table with a longer prefix."""

import pytest

from pyraft.service import Service, Table
from rafttest.service import run, start_cluster

shows, seats = Table("overlap/shows/", int), Table("overlap/shows/seats/", int)
STORED = {"overlap/shows/a": 1, "overlap/shows/seats/1": 2, "overlap/shows/z": 3}
NAMES_BOTH = r"'overlap/shows/'.*'overlap/shows/seats/'"


def with_both_tables(test):
    async def main():
        app = (await start_cluster(Service(), size=1, replay=False)).client()
        for key, value in STORED.items():
            await app.kv.set(key, value)
        await test(app)

    run(main())


async def write(tx):
    tx.set(shows, "seats/2", 1)


async def delete(tx):
    tx.delete(shows, "seats/1")


CALLS = {
    "items": lambda app: app.table(shows).items(),
    "page": lambda app: app.table(shows).items(after="a", limit=1),
    "set": lambda app: app.table(shows).set("seats/2", 1),
    "delete": lambda app: app.table(shows).delete("seats/1"),
    "tx.items": lambda app: app.transact(lambda tx: tx.items(shows, "se")),
    "tx.set": lambda app: app.transact(write),
    "tx.delete": lambda app: app.transact(delete),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_a_call_that_reaches_a_key_of_the_other_table_is_refused_and_names_both_prefixes(call):
    async def test(app):
        with pytest.raises(ValueError, match=NAMES_BOTH):
            await call(app)
        assert await app.kv.items() == STORED

    with_both_tables(test)


def test_tables_with_overlapping_prefixes_work_where_their_keys_do_not_meet():
    async def test(app):
        assert await app.table(seats).items() == {"1": 2}
        assert await app.table(shows).items(limit=1) == {"a": 1}
        assert await app.transact(lambda tx: tx.items(shows, limit=1)) == {"a": 1}
        await app.table(shows).set("seats", 4)
        await app.table(seats).delete("1")
        assert await app.table(shows).items() == {"a": 1, "seats": 4, "z": 3}

    with_both_tables(test)


def test_a_watch_raises_for_each_change_in_the_other_table_and_then_continues():
    async def test(app):
        await app.kv.delete("overlap/shows/seats/1")
        watch = app.table(shows).watch(after=0)
        for key in "az":
            assert (await anext(watch)).key == key
            with pytest.raises(ValueError, match=NAMES_BOTH):
                await anext(watch)

    with_both_tables(test)
