"""A quiet watch tells its client a position from which it can resume, and is not woken when another watch closes."""

import json
from contextlib import aclosing

import pytest
from store_node import run, serving
from waiting import until

from examples.raftexample.api import feeds, watches
from examples.raftexample.client import Client
from examples.raftexample.store import command, put
from pyraft.blocks import history
from pyraft.host import Request


@pytest.fixture(autouse=True)
def short_history_and_no_timer(monkeypatch):
    monkeypatch.setattr(watches, "_QUIET_SECONDS", 3600.0)
    for module in (history, feeds):
        monkeypatch.setattr(module, "MAX_EVENTS", 64)
        monkeypatch.setattr(module, "MAX_BYTES", 64_000)


def apply_at_once(ask, pairs):
    ask.node.store.apply([Request(1, 1, command(put(key, value))) for key, value in pairs])


@pytest.mark.slow
@pytest.mark.parametrize(("value", "count"), [(b"", 8), (b"x" * 3000, 3)], ids=["by number", "by size"])
def test_idle_watch_reports_progress_whenever_unwatched_writes_fill_an_eighth_of_the_change_history(
    tmp_path, value, count
):
    async def scenario():
        async with (
            serving(tmp_path) as ask,
            Client({1: ask.base}) as client,
            aclosing(client.watch(1, "quiet")) as watch,
        ):
            revision = (await anext(watch)).revision
            for _ in range(3):
                apply_at_once(ask, [(b"other", value)] * count)
                revision += count
                assert await anext(watch) == (revision, {})
            apply_at_once(ask, [(b"other", value)] * (count - 1) + [(b"quiet", b"1"), (b"other", value)])
            assert await anext(watch) == (revision + count, {b"quiet": b"1"})
            apply_at_once(ask, [(b"quiet", b"2")])
            assert await anext(watch) == (revision + count + 2, {b"quiet": b"2"}), "a change is a position too"

    run(scenario())


@pytest.mark.slow
def test_watch_that_replays_only_unwatched_keys_names_its_store_and_ends_at_its_last_revision(tmp_path):
    async def scenario():
        async with serving(tmp_path) as ask:
            await until(lambda: ask.node.store.format == 7)
            apply_at_once(ask, [(b"other", b"")] * 20)
            lines = (await ask("GET", "/-/watch?prefix=quiet&from=2&to=21"))[1].splitlines()
            assert list(map(json.loads, lines)) == [
                {"revision": 1, "changes": [], "cluster_id": f"{ask.node.host.cluster_id}-{ask.node.store.mark:016x}"},
                {"revision": 21, "changes": []},
            ]

    run(scenario())


@pytest.mark.slow
def test_idle_watch_sends_its_client_a_newer_revision_to_resume_from_when_the_last_one_is_compacted(tmp_path):
    async def scenario():
        async with serving(tmp_path) as ask, Client({1: ask.base}) as client:
            async with aclosing(client.watch(1, "quiet")) as watch:
                await anext(watch)
                # The history holds 64,000 bytes, so the second value evicts the first. The second alone is below an
                # eighth of that limit, at which the watch would send its revision anyway.
                apply_at_once(ask, [(b"other", b"x" * 63_000), (b"other", b"x" * 2000)])
                revision = (await anext(watch)).revision
            assert (await ask("GET", "/-/watch?from=2&to=3"))[0] == 410
            assert (await ask("GET", f"/-/watch?from={revision + 1}&to=3"))[0] == 200

    run(scenario())


@pytest.mark.slow
def test_closing_a_watch_does_not_wake_other_watches(tmp_path, monkeypatch):
    async def scenario():
        async with serving(tmp_path) as ask, Client({1: ask.base}) as client, aclosing(client.watch(1)) as staying:
            await anext(staying)
            async with aclosing(client.watch(1)) as leaving:
                await anext(leaving)
                reads, changes = [], ask.node.store.changes
                monkeypatch.setattr(ask.node.store, "changes", lambda *given: reads.append(given) or changes(*given))
            await until(lambda: len(ask.node.api.watches) == 1)
            await ask("GET", "/key")
            assert reads == []
            await client.put(1, "key", b"value")
            assert (await anext(staying)).changes == {b"key": b"value"}

    run(scenario())
