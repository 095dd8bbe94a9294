"""Pages within a transaction: its own writes, and the limit of keys in ranges."""

import asyncio
from contextvars import copy_context
from itertools import permutations, product

import pytest

from pyraft.service import Service, Table, TransactionTooLargeError
from pyraft.service.store import commits
from rafttest.service import run, start_cluster

numbers = Table("n/", int)


def as_rival(write, outside):
    """Run a write in a task that does not belong to the transaction."""
    return asyncio.create_task(write, context=outside)


def with_keys(keys, test):
    async def fill(tx, some):
        for key in some:
            tx.set(numbers, key, 0)

    async def main():
        app = (await start_cluster(Service(), size=1, replay=False))[1]
        for begin in range(0, len(keys), 1000):
            await app.transact(fill, keys[begin : begin + 1000])
        await test(app)

    run(main())


@pytest.mark.slow
def test_a_page_reflects_the_transactions_own_writes_and_deletes():
    async def check(tx, changes):
        keys = set("bcd")
        for key, is_changed in zip("abcde", changes, strict=True):
            if is_changed:
                tx.delete(numbers, key) if key in keys else tx.set(numbers, key, 1)
                keys ^= {key}
        for after, limit in product((None, "a", "c", "e"), (None, 1, 2)):
            following = sorted(key for key in keys if key > (after or ""))
            due = following[:limit]
            page = await tx.items(numbers, after=after, limit=limit)
            assert (list(page), page.more, page.last) == (due, due != following, due[-1] if due else after)
        raise LookupError

    async def test(app):
        for changes in product((False, True), repeat=5):
            with pytest.raises(LookupError):
                await app.transact(check, changes)

    with_keys("bcd", test)


@pytest.mark.slow
def test_a_transaction_reading_pages_in_any_order_conflicts_only_with_writes_in_the_ranges_it_read():
    async def test(app):
        outside = copy_context()
        for starts, key in product(permutations("bfg"), "acegk"):
            runs = []

            async def once(tx, starts=starts, key=key, runs=runs):
                runs.append(tx)
                assert len(runs) <= 2, (starts, key)
                for after in starts:
                    await tx.items(numbers, after=after, limit=1)
                if len(runs) == 1:
                    await as_rival(app.kv.set("n/" + key, 1), outside)
                tx.set(numbers, "z", 1)

            await app.transact(once)
            # A page also reads the next key: a page of one key after "b" reads up to "d", and after "f" up to "h".
            assert len(runs) == (2 if key in "cg" else 1), (starts, key)

    with_keys("abcdefghijk", test)


@pytest.mark.parametrize("other_reads", [0, 20])
@pytest.mark.parametrize("has_writes", [False, True])
def test_a_paged_read_conflicts_only_with_writes_from_its_start_to_the_first_key_after_the_page(
    other_reads, has_writes
):
    async def read(tx, change, runs, outside):
        runs.append(tx)
        # After many other reads, the caller checks the transaction for conflicts, instead of the node.
        await asyncio.gather(*(tx.get(numbers, f"x{number}") for number in range(other_reads)))
        # This page holds only the key "d", which lies between the stored keys "b" and "f".
        await tx.items(numbers, after="b", limit=1)
        if len(runs) == 1:
            await as_rival(change, outside)
        if has_writes:
            tx.set(numbers, "z", 1)
        else:
            await tx.get(numbers, "z")

    async def test(app):
        async def count_runs(change):
            runs = []
            await app.transact(read, change, runs, copy_context())
            return len(runs)

        for key in "abcdefgh":
            expected = 2 if "b" < key <= "f" else 1
            assert await count_runs(app.kv.set("n/" + key, 1)) == expected, key
            assert await count_runs(app.kv.delete("n/" + key)) == expected, key
            if key in "bdfh":
                await app.kv.set("n/" + key, 0)

    with_keys("bdfh", test)


@pytest.mark.slow
def test_a_key_that_is_listed_repeatedly_counts_once_towards_the_read_limit():
    async def drain(tx):
        while page := await tx.items(numbers, limit=1):
            tx.delete(numbers, page.last)

    async def test(app):
        await app.transact(drain)
        assert not await app.table(numbers).items()

    with_keys([str(number) for number in range(200)], test)


@pytest.mark.slow
@pytest.mark.parametrize("limit", [commits.MAX_RANGE_KEYS, commits.MAX_RANGE_KEYS // 2])
def test_a_transaction_may_page_through_exactly_max_range_keys_although_more_keys_follow(limit):
    keys = [f"{number:05}" for number in range(commits.MAX_RANGE_KEYS + 2)]

    async def test(app):
        seen, outside = [], copy_context()

        async def read(tx):
            last = None
            for _ in range(commits.MAX_RANGE_KEYS // limit):
                page = await tx.items(numbers, after=last, limit=limit)
                last = page.last
            seen.append((len(page), page.more, page[keys[-3]]))
            if len(seen) == 1:
                await as_rival(app.kv.set("n/" + keys[-3], 1), outside)
            tx.set(numbers, "done", 1)

        await app.transact(read)
        assert seen == [(limit, True, 0), (limit, True, 1)]
        for too_many in (None, commits.MAX_RANGE_KEYS + 1):
            with pytest.raises(TransactionTooLargeError):
                await app.transact(lambda tx, most: tx.items(numbers, limit=most), too_many)

    with_keys(keys, test)
