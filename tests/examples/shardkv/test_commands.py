"""shardkv's `ctl`, `chaos` and `serve` commands."""

from __future__ import annotations

import asyncio
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from test_store_on_hosts import KEYS, newcomer, run, store

from examples.shardkv import ctl, serve
from examples.shardkv.chaos import Counted
from pyraft.processes import free_ports

ROOT = Path(__file__).parents[3]


@pytest.mark.slow
def test_ctl_commands_edit_keys_move_slots_and_explain_bad_input(
    tmp_path: Path, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    key, other = (one.decode() for one in KEYS[:2])

    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, _):

            async def say(*words: str) -> tuple[int, str, str]:
                code = await ctl.run(["--servers", nodes[1].server.address, "--seconds", "20", *words])
                shown = capsysbinary.readouterr()
                return code, shown.out.decode().strip(), shown.err.decode().strip()

            assert (await say("join", "1", "1"))[:2] == (0, "version 4; 48 slots are on their way")
            assert await say("wait") == (0, "", "")
            assert (await say("groups"))[1].splitlines() == [
                "group  slots  nodes",
                "    1     24  1",
                "    2     24  1",
            ]
            assert await say("put", key, "1") == (0, "", "")
            assert await say("add", key, "41") == (0, "42", "")
            assert await say("append", key, "!") == (0, "3", "")
            assert await say("get", key) == (0, "42!", "")
            assert await say("put", other, "x") == (0, "", "")
            assert sorted((await say("scan", "count"))[1].splitlines()) == sorted([f"{key}\t42!", f"{other}\tx"])
            assert await say("del", key) == (0, "", "")
            for words, text in [
                (["get", key], "no such key"),
                (["del", key], "no such key"),
                (["put", "", "x"], "expected a key"),
                (["add", key, "1.5"], "expected a whole number"),
                (["move", "1,2", "1"], "as 7 or 7-12"),
            ]:
                code, _, said = await say(*words)
                assert (code, text in said) == (1, True), said
            assert await say("add", other, "1") == (1, "", f"ADD {other.encode()!r}: NOT_A_NUMBER")
            assert (await say("move", "0-47", "2"))[0] == 0
            assert await say("wait") == (0, "", "")
            assert (await say("slots"))[1] == "0-47    group 2"
            assert await say("cancel", "3") == (1, "", "slot 3 is not on its way")
            await nodes[1].mover.routes.change("node 9 127.0.0.1:1 127.0.0.1:2")
            assert await say("join", "9") == (1, "", "node 9 does not answer at 127.0.0.1:1: start it first")
            assert await say("members", "1", "1,9") == (1, "", "node 9 does not answer at 127.0.0.1:1: start it first")
            assert (await say("move", "9-3", "1"))[2] == "expected slots from 0 to 47, as 7 or 7-12, got 9-3"
            assert (await say("rebalance"))[1].endswith("24 slots are on their way")
            assert await say("wait") == (0, "", "")
            assert "0 of 48 slots are on their way" in (await say("status"))[1]

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("words", ["join 4", "members meta 1,4"])
def test_join_and_members_wait_until_their_timeout_for_a_node_to_start(tmp_path, words):
    async def scenario():
        async with store(tmp_path, 1) as (nodes, routes):
            arguments = ["--servers", nodes[1].server.address, *words.split()]
            patient = asyncio.create_task(ctl.run(arguments))
            assert await ctl.run(["--seconds", "0.5", *arguments]) != 0
            assert not patient.done()
            async with newcomer(tmp_path, nodes, routes):
                assert await patient == 0

    run(scenario())


@pytest.mark.parametrize(
    ("answers", "unknown", "total", "problem"),
    [
        pytest.param([(0, 1, 1), (0, 1, 2)], 0, 2, "", id="at the same time, in any order"),
        pytest.param([(0, 1, 1), (2, 3, 3)], 1, 3, "", id="one without an answer counts"),
        pytest.param([(0, 1, 1)], 1, 1, "", id="one without an answer does not count"),
        pytest.param([(0, 1, 1), (2, 3, 1)], 0, 1, "two additions had the same sum", id="lost"),
        pytest.param([(0, 1, 1)], 0, 2, "1 additions were answered and 0 were not, and it is 2", id="done twice"),
        pytest.param([(0, 1, 2), (2, 3, 1)], 0, 2, "the addition with the sum 2 had ended before", id="too early"),
    ],
)
def test_counter_checker_detects_lost_duplicated_and_reordered_additions(
    answers: list[tuple[float, float, int]], unknown: int, total: int, problem: str
) -> None:
    found = Counted(answers, unknown).check_total(total)
    assert found.startswith(problem)
    assert bool(found) == bool(problem)


@pytest.mark.long
def test_chaos_command_kills_processes_and_finds_no_lost_write(tmp_path: Path) -> None:
    port, peer_port = free_ports(2)
    command = ["chaos", "--hosts", "1", "--groups", "2", "--seconds", "2", "--kill-every", "1", "--clients", "2"]
    places = ["--port", str(port), "--peer-port", str(peer_port), "--data-dir", str(tmp_path / "data")]
    done = subprocess.run(
        [sys.executable, "-m", "examples.shardkv", *command, *places],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "additions, " in done.stdout
    assert "0 kills" not in done.stdout
    assert asyncio.run(ctl.run(["--servers", f"127.0.0.1:{port}", "--seconds", "0.2", "status"])) == 1


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ("--state leveldb", "sqlite, rocksdb, memory"),
        ("--admin-tokens tokens", "needs --admin"),
        (f"--state-dir {shlex.quote(__file__)}", "got the file"),
        ("--log file", "segments, sqlite, rocksdb"),
        ("--min-free-bytes 1,5GB", "such as 4096, 64MiB"),
        ("--tick-seconds 0", "tick_seconds is 0"),
        ("--election-ticks 1", "election_ticks is 1"),
        ("--catch-up-entries -1", "catch_up_entries is -1"),
    ],
)
def test_invalid_serve_flag_is_refused_before_the_data_directory_is_created(
    flags: str, reason: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(serve.logging, "basicConfig", lambda **_: None)
    with pytest.raises(SystemExit):
        serve.main(["--id", "1", "--data-dir", str(tmp_path / "data"), *shlex.split(flags)])
    assert reason in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


def test_ctl_exits_130_with_one_error_line_after_ctrl_c(monkeypatch, capsys, request):
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a job in the background inherits SIG_IGN
    request.addfinalizer(lambda: signal.signal(signal.SIGINT, before))

    async def interrupt(_):
        signal.raise_signal(signal.SIGINT)
        await asyncio.sleep(60)

    monkeypatch.setattr(ctl.Routes, "refresh", interrupt)
    assert ctl.main(["--servers", "127.0.0.1:1", "wait"]) == 130
    assert capsys.readouterr().err.count("\n") == 1
