"""Rolling upgrades of raftexample, and upgrades of its store format."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from pathlib import Path

import pytest
from store_node import announce_only, node_of, run, serving
from waiting import until

from examples.raftexample import ctl
from examples.raftexample.chaos.cluster_processes import ClusterProcesses
from examples.raftexample.chaos.load import Load
from examples.raftexample.chaos.template import Template
from examples.raftexample.client import Client, RefusedError, UnavailableError, UnknownOutcomeError
from examples.raftexample.operation import events
from examples.raftexample.server.node import EXIT_REFUSED
from examples.raftexample.store import (
    NEWEST_FORMAT,
    Store,
    advance_revision,
    command,
    delete,
    formats,
    put,
    raise_format,
)
from examples.raftexample.store.commands import Outcome, Reply
from pyraft.host import Host, NewerVersionError, Request

LIMITS = {3: 200_000, 4: 1_000_000}
VERSIONS = f"""
from dataclasses import replace
from examples.raftexample.server import node
from examples.raftexample import store
from examples.raftexample.chaos import template
from examples.raftexample.store import formats

def serve(arguments, serve=node.serve):
    formats.MAX_BYTES.update({LIMITS})
    formats.NEWEST = store.NEWEST_FORMAT = int(arguments[0])
    formats.VERSIONS = replace(formats.VERSIONS, newest=formats.NEWEST)
    formats.COMMON = 3
    return serve(arguments[1:])

node.serve = serve
template.main()
"""
"""Starts nodes whose newest format is their first argument."""
VALUE = bytes(100_000)
NEED_FORMAT_7 = [
    ("POST", "/-/leases?ttl=5"),
    *((method, "/-/leases/1") for method in ("POST", "GET", "DELETE")),
    ("PUT", "/a?lease=1", b""),
    ("POST", "/-/txn", b'{"do": [{"put": "a", "value": "", "lease": 1}]}'),
    ("POST", "/-/txn", b'{"do": [{"get": "a"}]}'),
    ("POST", "/-/txn", b'{"do": [{"delete_prefix": "a"}]}'),
    ("POST", "/-/txn", b'{"do": [{"put": "a", "value": ""}], "else": []}'),
]


def reply(store: Store, data: bytes) -> Reply:
    return Reply.decode(store.apply([Request(1, 1, data)])[0])


class TestFormat:
    def test_store_format_upgrade_raises_the_size_limit_and_is_kept_in_snapshots(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(formats, "MAX_BYTES", LIMITS)
        store = Store()
        write = command(put(b"a", VALUE), put(b"b", VALUE))
        assert reply(store, write).outcome == Outcome.FULL
        before = store.digest()
        assert store.capture()()[:4] == b"kv2\n", "members of the version before can read it"
        assert reply(store, raise_format(4)).outcome == Outcome.DONE
        assert store.digest() != before
        assert reply(store, write).outcome == Outcome.DONE
        copy = Store()
        copy.install(store.capture()())
        assert (copy.format, copy.digest(), copy.max_bytes) == (4, store.digest(), LIMITS[4])

    def test_advance_revision_is_refused_until_the_store_is_upgraded_to_format_5(self):
        store, copy = Store(), Store()
        reply(store, raise_format(4))
        reply(store, command(put(b"a", b"")))
        assert store.apply([Request(1, 1, advance_revision(100))]) == [b"expected a command of a key-value store"]
        assert store.revision == 2
        reply(store, raise_format(5))
        assert [reply(store, advance_revision(to)).revision for to in (100, 50)] == [100, 100]
        assert reply(store, advance_revision(1 << 63)).outcome == Outcome.NONSENSE
        copy.install(store.capture()())
        assert (copy.digest(), copy.oldest_change) == (store.digest(), 101)
        assert reply(copy, command(put(b"b", b""))).revision == 101

    def test_store_format_never_decreases(self) -> None:
        store = Store()
        for to in (4, 3, 4):
            assert reply(store, raise_format(to)).outcome == Outcome.DONE
            assert store.format == 4

    @pytest.mark.parametrize("to", [0, 2])
    def test_upgrade_to_a_nonexistent_old_store_format_is_rejected_and_changes_nothing(self, to: int) -> None:
        store = Store()
        assert reply(store, raise_format(to)).outcome == Outcome.NONSENSE
        assert (store.format, store.digest()) == (3, Store().digest())

    def test_unsupported_newer_format_raises_newer_version_error(self) -> None:
        with pytest.raises(NewerVersionError, match=f"format {NEWEST_FORMAT} or before, got {NEWEST_FORMAT + 1}"):
            reply(Store(), raise_format(NEWEST_FORMAT + 1))

    def test_snapshot_in_an_unsupported_newer_format_is_refused(self) -> None:
        store = Store()
        reply(store, raise_format(4))
        data = bytearray(store.capture()())
        data[4] = NEWEST_FORMAT + 1
        with pytest.raises(ValueError, match="use a newer version"):
            Store().install(bytes(data))


@pytest.mark.parametrize(("format", "outcome"), [(3, Outcome.FULL), (4, Outcome.FULL), (5, Outcome.DONE)])
def test_delete_frees_space_for_a_put_in_the_same_transaction_from_store_format_5_on(format, outcome):
    store = Store(max_bytes=2500)
    reply(store, raise_format(format))
    reply(store, command(put(b"a", bytes(1000)), put(b"b", bytes(1000))))
    assert reply(store, command(delete(b"absent"), put(b"m", b"1"))).outcome == Outcome.FULL
    assert reply(store, command(delete(b"a"), put(b"m", bytes(1019)))).outcome == Outcome.FULL
    assert reply(store, command(put(b"m", bytes(1018)), delete(b"a"))).outcome == outcome
    assert store.size == (2500 if outcome == Outcome.DONE else 2482)


class TestDigest:
    VALUES = (b"", bytes(511), bytes(512), bytes(range(256)) * 300)

    def filled(self, format: int) -> Store:
        store = Store()
        reply(store, raise_format(format))
        for number, value in enumerate(self.VALUES):
            reply(store, command(put(b"key %d" % number, value)))
        return store

    @pytest.mark.parametrize(
        ("format", "digest"),
        [
            (3, "2e20846c2d78694eb71dee2ae711e2d8"),
            (4, "2f20846c2d78694eb71dee2ae711e2d8"),
            (5, "3020846c2d78694eb71dee2ae711e2d8"),
            (6, "53bbaac6752c2741c1f025538248a136"),
        ],
    )
    def test_digest_of_each_format_matches_its_pinned_value(self, format: int, digest: str) -> None:
        assert self.filled(format).digest().hex() == digest

    @pytest.mark.parametrize("before", [3, 5, 6])
    def test_stores_with_the_same_data_have_equal_digests_whether_upgraded_restored_or_new(self, before: int) -> None:
        store, new, copy = self.filled(before), self.filled(6), Store()
        encode, digest = store.capture(), store.digest()
        reply(store, raise_format(6))
        copy.install(encode())
        assert copy.digest() == digest
        copy.install(store.capture()())
        for change in (delete(b"absent"), delete(b"key 3"), put(b"key 2", b"small"), put(b"key 0", VALUE)):
            for one in (store, new, copy):
                reply(one, command(change))
            assert store.digest() == new.digest() == copy.digest()

    def test_digest_detects_small_differences_in_a_large_key_value_pair(self) -> None:
        digests = set()
        for key, value in ((b"a", VALUE), (b"b", VALUE), (b"a", VALUE + b"\0"), (b"a", VALUE[:-1] + b"\1")):
            store = self.filled(6)
            reply(store, command(put(key, value)))
            digests.add(store.digest())
        assert len(digests) == 4


@pytest.mark.parametrize(("count", "size"), [(256, 10), (700, 10), (300, 5000)])
def test_snapshot_of_hundreds_of_keys_restores_all_keys_and_their_change_history(count: int, size: int) -> None:
    store, copy = Store(), Store()
    for number in range(count):
        reply(store, command(put(b"%d" % number, random.randbytes(size))))
    copy.install(store.capture()())
    assert (len(copy), copy.digest()) == (count, store.digest())
    assert copy.changes(2, count) == store.changes(2, count)


@pytest.mark.slow
def test_a_new_store_gets_the_newest_format(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            while ask.node.store.format != NEWEST_FORMAT:
                await asyncio.sleep(0.01)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("format", [3, 4, 5])
def test_store_that_was_left_at_an_old_format_raises_it_and_keeps_its_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, format: int
) -> None:
    async def scenario() -> None:
        with monkeypatch.context() as patch:
            announce_only(patch, format)
            async with serving(tmp_path) as ask:
                assert (await ask("PUT", "/a", VALUE))[0] == 204
                await until(lambda: ask.node.store.format == format)
        async with serving(tmp_path) as ask:
            assert (await ask("GET", "/a"))[:2] == (200, VALUE)
            await until(lambda: ask.node.store.format == formats.COMMON)

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(("announced", "format"), [(0, 6), (6, 6), (7, 7)])
def test_new_store_waits_for_a_members_announcement_and_gets_no_format_that_it_lacks(
    tmp_path, monkeypatch, announced, format
):
    monkeypatch.setattr(events, "_ANNOUNCING_SECONDS", 30.0 if announced else 0.5)

    async def scenario():
        async with node_of(tmp_path, "--cluster", "http://127.0.0.1:0") as ask:
            await ask.node.group.read()
            assert (await ask("PUT", "/early", b""))[0] == 204
            if announced:
                assert (await ask("POST", "/-/leases?ttl=5"))[0] == 503
            ask.node.group.announce(formats.FEATURE, announced)
            await until(lambda: ask.node.store.format != formats.OLDEST)
            assert ask.node.store.format == format

    async def open_silently(*arguments, open_group=Host.open_group, **options):
        group = await open_group(*arguments, **options)
        group.announce(formats.FEATURE, 0)
        return group

    monkeypatch.setattr(Host, "open_group", open_silently)
    run(scenario())


@pytest.mark.slow
def test_store_format_upgrade_gets_503_until_all_members_announce_support_for_the_format(tmp_path, monkeypatch):
    async def scenario():
        with monkeypatch.context() as patch:
            announce_only(patch, 6)
            async with serving(tmp_path) as ask:
                await until(lambda: ask.node.store.format == 6)
        async with serving(tmp_path) as ask:
            ask.node.group.announce(formats.FEATURE, 0)
            status, body, _ = await ask("POST", "/-/format?to=7")
            assert (status, b"members [1] have not announced format 7" in body) == (503, True)
            for request in NEED_FORMAT_7:
                status, body, _ = await ask(*request)
                assert (status, b"change_refused" in body, b"ctl upgrade" in body) == (409, True, True), request
            assert (ask.node.store.format, ask.node.store.revision) == (6, 1)
            ask.node.group.announce(formats.FEATURE, 7)
            assert (await ask("POST", "/-/format?to=7"))[0] == 200
            assert [(await ask(*request))[0] for request in NEED_FORMAT_7] == [201, *[404] * 5, 200, 200, 200]

    run(scenario())


@pytest.mark.long
def test_a_cluster_is_upgraded_node_by_node_while_clients_write(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    asyncio.run(upgrade(tmp_path, capsys))


async def upgrade(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def start(id: int, newest: int) -> None:
        command = cluster.command(id)
        cluster.start(id, [*command[:3], str(newest), *command[3:]])

    async def ask_for_upgrade() -> tuple[int, str]:
        endpoints = ",".join(cluster.urls.values())
        code = await asyncio.to_thread(ctl.main, ["--endpoints", endpoints, "--timeout", "60", "upgrade"])
        output = capsys.readouterr()
        return code, output.out + output.err

    rng = random.Random(1)
    options = ["--tick-ms", "50", "--snapshot-count", "100"]
    with (
        Template(program=["-c", VERSIONS]) as template,
        ClusterProcesses(directory, 3, options, start_process=template.start) as cluster,
    ):
        for id in cluster.nodes:
            start(id, 3)
        async with Client(cluster.urls) as client, Load(client, lambda: list(cluster.nodes), rng) as load:
            await cluster.wait_for_leader(client, 60)
            await put_surely(client, "large", VALUE)
            load.begin(writers=3, readers=3)
            for id in cluster.nodes:
                code, said = await ask_for_upgrade()
                if id == 1:
                    assert (code, said) == (0, "at format 3 already\n")
                else:
                    assert code == 3
                    assert "run an older release" in said
                cluster.stop(id, 60)
                start(id, 4)
                await cluster.wait_for_leader(client, 60)
                await wait_for_writes(load, 20)
            with pytest.raises(RefusedError, match="full"):
                await put_surely(client, "larger", 2 * VALUE)
            assert await ask_for_upgrade() == (0, "format 4\n")
            await put_surely(client, "larger", 2 * VALUE)
            await wait_for_writes(load, 20)
            await load.end()
            await cluster.wait_until_equal(client, 60)
            await load.check_everything(list(cluster.nodes))
            assert load.violations == []
            assert {(await client.describe(id))["format"] for id in cluster.nodes} == {4}
            cluster.stop(1, 60)
            start(1, 3)
            assert await asyncio.to_thread(cluster.wait, 1, 60) == EXIT_REFUSED
            assert "expected a snapshot of format 3 or before, got 4: use a newer version" in cluster.tail(1)


async def put_surely(client: Client, key: str, value: bytes) -> None:
    """Write a value; on a busy machine there may be no leader for a while."""
    async with asyncio.timeout(60):
        while True:
            with suppress(UnavailableError, UnknownOutcomeError):
                await client.put(1, key, value)
                return
            await asyncio.sleep(0.05)


async def wait_for_writes(load: Load, count: int) -> None:
    """Return when so many more writes were acknowledged."""
    goal = load.counts.writes + count
    await until(lambda: load.counts.writes >= goal, check=load.check)
