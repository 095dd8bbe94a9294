"""raftexample's chaos run, its load generator and its consistency checks."""

import asyncio
import random
import re
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from store_node import run, serving

from examples.raftexample.chaos import membership, snapshots
from examples.raftexample.chaos import run as chaos
from examples.raftexample.chaos.bookkeeping import Bookkeeping
from examples.raftexample.chaos.load import Load, Register
from examples.raftexample.client import BadRequestError, Client, RefusedError, UnknownOutcomeError


def register(**changes: int) -> Register:
    made = Register("k", begun=5, acknowledged=3, seen=2)
    for name, value in changes.items():
        setattr(made, name, value)
    return made


class TestRegister:
    @pytest.mark.parametrize(
        ("value", "oldest", "wrong"),
        [
            pytest.param(b"k version 3", 3, None, id="the last acknowledged"),
            pytest.param(b"k version 5", 3, None, id="the last begun"),
            pytest.param(None, 0, None, id="none, before any was acknowledged"),
            pytest.param(b"k version 2", 3, "stale", id="older than acknowledged"),
            pytest.param(None, 3, "stale", id="none, after one was acknowledged"),
            pytest.param(b"k version 6", 3, "not been written yet", id="newer than begun"),
            pytest.param(b"k version 4", 3, "refused", id="one that was never to happen"),
            pytest.param(b"j version 3", 3, "never written", id="another key's"),
            pytest.param(b"k version -3", 3, "never written", id="no version"),
            pytest.param(b"\xff", 3, "never written", id="garbage"),
        ],
    )
    def test_read_checker_accepts_only_values_between_the_last_acknowledged_and_the_last_started_write(
        self, value: bytes | None, oldest: int, wrong: str | None
    ) -> None:
        made = register()
        made.never[4] = "no leader"
        said = made.check(value, oldest)
        assert (said is None) if wrong is None else (said is not None and wrong in said)

    def test_read_of_an_older_version_than_an_earlier_read_is_reported_as_stale(self) -> None:
        made = register()
        assert made.check(made.value(5), made.oldest_allowed) is None
        assert made.oldest_allowed == 5
        assert "stale" in (made.check(made.value(3), made.oldest_allowed) or "")

    def test_overlapping_reads_may_return_versions_out_of_order(self) -> None:
        made = register()
        before = made.oldest_allowed
        assert made.check(made.value(5), before) is None
        assert made.check(made.value(3), before) is None


class MemoryStore:
    """Nodes 1 and 2 over one map; a fault spoils some of what they do."""

    def __init__(self, fault: str, rng: random.Random) -> None:
        self.values: dict[str, bytes] = {}
        self.older: dict[str, bytes] = {}
        self.fault = fault
        self.rng = rng

    async def put(self, node: int, key: str, value: bytes) -> None:
        await asyncio.sleep(0)
        strikes = self.rng.random() < 0.1
        if strikes and self.fault == "loses writes":
            return
        if strikes and self.fault == "refuses and means it":
            raise RefusedError
        if strikes and self.fault == "fails late":
            asyncio.get_running_loop().call_later(0.01, self._store, key, value)
            raise UnknownOutcomeError
        self._store(key, value)
        await asyncio.sleep(0)
        if strikes and self.fault == "refuses and does it":
            raise RefusedError

    def _store(self, key: str, value: bytes) -> None:
        self.older[key] = self.values.get(key, b"")
        self.values[key] = value

    async def get(self, node: int, key: str, *, stale: bool = False) -> bytes | None:
        await asyncio.sleep(0)
        if node == 2 and self.fault == "lags behind":
            return self.older.get(key) or None
        return self.values.get(key)


def loaded(fault: str) -> Load:
    """A load that has worked on such a store for a while."""

    async def work() -> Load:
        rng = random.Random(7)
        load = Load(MemoryStore(fault, rng), lambda: [1, 2], rng)
        load.begin(writers=2, readers=4)
        while load.counts.reads < 1000 or load.counts.writes < 100:
            load.check()
            await asyncio.sleep(0.01)
        await load.end()
        await asyncio.sleep(0.02)
        assert await load.check_everything([1, 2]) == len(load.registers)
        return load

    return asyncio.run(work())


class TestLoad:
    @pytest.mark.parametrize("fault", ["none", "refuses and means it", "fails late"])
    def test_load_generator_reports_no_violation_if_requests_only_succeed_get_refused_or_end_unknown(
        self, fault: str
    ) -> None:
        load = loaded(fault)
        assert load.violations == []
        assert (load.counts.refused > 0) == (fault == "refuses and means it")
        assert (load.counts.unknown > 0) == (fault == "fails late")

    @pytest.mark.parametrize("fault", ["loses writes", "refuses and does it", "lags behind"])
    def test_load_generator_detects_lost_writes_stale_reads_and_refused_writes_that_took_effect(
        self, fault: str
    ) -> None:
        assert loaded(fault).violations

    def test_load_generator_does_not_take_a_bad_request_for_an_ordinary_refusal(self) -> None:
        async def work() -> None:
            store = AsyncMock(**{"put.side_effect": BadRequestError("malformed")})
            async with Load(store, lambda: [1], random.Random(7)) as load:
                load.begin(writers=1, readers=0)
                await asyncio.sleep(0)
                with pytest.raises(BadRequestError):
                    load.check()

        asyncio.run(work())

    def test_load_generator_reraises_the_exception_of_a_crashed_client(self) -> None:
        async def work() -> None:
            rng = random.Random(7)
            async with Load(MemoryStore("none", rng), list, rng) as load:  # no nodes: nowhere to go
                load.begin(writers=1, readers=1)
                await asyncio.sleep(0.05)
                with pytest.raises(ZeroDivisionError):
                    load.check()

        asyncio.run(work())

    @pytest.mark.parametrize("fault", ["loses writes", "refuses and does it", "lags behind"])
    def test_reading_all_keys_after_a_write_only_load_detects_lost_or_wrongly_applied_writes(self, fault: str) -> None:
        async def work() -> Load:
            rng = random.Random(7)
            load = Load(MemoryStore(fault, rng), lambda: [1, 2], rng)
            load.begin(writers=2, readers=0)
            while load.counts.writes < 200:
                load.check()
                await asyncio.sleep(0.001)
            await load.end()
            await load.check_everything([1, 2])
            return load

        assert asyncio.run(work()).violations


@pytest.mark.long
def test_chaos_run_with_node_kills_stays_linearizable_and_ends_with_equal_replicas(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    # Relax the time limits of `make chaos`, because other tests share the processors.
    monkeypatch.setattr(membership, "CHANGE_SECONDS", 300.0)
    monkeypatch.setattr(snapshots, "CAUGHT_UP_SECONDS", 300.0)
    monkeypatch.chdir(tmp_path.parent)  # The nodes start elsewhere, and must still find a relative directory.
    code = chaos.main(["--kills", "4", "--seed", "3", "--serves-seconds", "60", "--directory", tmp_path.name])
    said = capsys.readouterr().out
    assert code == 0, said
    assert "contested keys are linearizable" in said
    assert "leases ended early, and each took its keys along" in said
    assert "none stale" in said
    assert "adds with retries sum exactly" in said
    assert "made by watches, is equal to the store" in said
    assert "all nodes are equal" in said
    assert "kill" in (tmp_path / "chaos.svg").read_text()


class TestBookkeeping:
    @pytest.mark.long
    @pytest.mark.parametrize(
        ("fault", "found"),
        [
            ("none", ""),
            ("an add that counted twice", r"\d+ adds were acknowledged, and the number is \d+"),
            ("a change that no watch brought", r"the copy made by watches differs in \[b'other'\]"),
        ],
    )
    def test_chaos_checker_detects_a_doubled_increment_and_a_missed_watch_event(
        self, tmp_path: Path, fault: str, found: str
    ) -> None:
        async def scenario() -> None:
            async with (
                serving(tmp_path) as ask,
                Client({1: ask.base}) as client,
                Bookkeeping(client, lambda: [1], random.Random(1)) as books,
            ):
                await client.put(1, "other", b"value")
                books.begin(adders=2)
                while books.added < 10 or b"other" not in books.copied:
                    await asyncio.sleep(0.01)
                if fault == "an add that counted twice":
                    books.added -= 1
                if fault == "a change that no watch brought":
                    del books.copied[b"other"]
                assert re.fullmatch(found, await books.end())

        run(scenario())


@pytest.mark.parametrize(
    "arguments",
    [
        ["--kills", "-1"],
        ["--nodes", "0"],
        ["--kills", "many"],
        ["--minutes", "0"],
        ["--faults", "kill,rain"],
        ["--faults", "pause"],
    ],
    ids=" ".join,
)
def test_invalid_arguments_are_a_usage_error(arguments: list[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        chaos.main(arguments)
    assert ended.value.code == 2


@pytest.mark.long
def test_unexpected_node_exit_fails_the_run_and_prints_the_node_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert chaos.main(["--kills", "1", "--tick-ms", "0", "--directory", str(tmp_path)]) == 1
    said = capsys.readouterr().out
    assert "NOT SO" in said
    assert "exited unexpectedly" in said
    assert "--tick-ms" in said, "the end of its log"
