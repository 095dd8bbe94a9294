"""The small examples print the expected output, and docs/ready.md matches the minimal Ready loop."""

import asyncio
import json
import re
import runpy
from argparse import ArgumentParser
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest
from code_blocks import code_of
from virtual_time import run

from examples import convert_words_log, durable_state, etcd_node, large_state, sqlite_storage, tcp_transport
from examples.counter.options import add_server_options, host_options
from examples.sqlite_storage import SqliteStorage
from pyraft import NO_LIMIT, CompactedError, MemoryStorage, Ready, StorageError, UnavailableError
from raftpb import EntryType, encode_entry
from raftpb.message import ConfState, Entry, HardState, Snapshot, SnapshotMetadata

ROOT = Path(__file__).parents[2]
LOOP = ROOT / "examples" / "single_node.py"


def test_single_node_example_applies_its_proposal(capsys: pytest.CaptureFixture[str]) -> None:
    runpy.run_module("examples.single_node", run_name="__main__")
    assert capsys.readouterr().out == "applied: the log is the truth\n"


LINE = json.dumps([[encode_entry(Entry(term=1, index=1)).hex()], ""]) + "\n"
AFTER_A_GAP = json.dumps([[encode_entry(Entry(term=1, index=3)).hex()], ""]) + "\n"


@pytest.mark.parametrize(
    "text", ["", '[["08', *(LINE + bad + LINE for bad in ("[[\n", '[["f"], ""]\n', "7\n", AFTER_A_GAP))]
)
def test_converter_refuses_an_empty_or_damaged_log_and_writes_nothing(tmp_path, text):
    (log := tmp_path / "words.log").write_text(text)
    with pytest.raises(ValueError, match=r"holds no log|line 2 .* is damaged"):
        convert_words_log.convert(log, tmp_path / "converted")
    assert (list(tmp_path.iterdir()), log.read_text()) == ([log], text)


def test_three_nodes_survive_the_loss_of_their_leader(capsys: pytest.CaptureFixture[str]) -> None:
    runpy.run_module("examples.three_nodes", run_name="__main__")
    _, failover, last = capsys.readouterr().out.splitlines()
    old, new = re.match(r"node (\d) is cut off, node (\d) leads", failover).groups()
    assert old != new
    assert f"{old}: ['one']" in failover
    assert f"{new}: ['one', 'two']" in failover
    assert last.endswith("{1: ['one', 'two'], 2: ['one', 'two'], 3: ['one', 'two']}")


def test_etcd_node_example_applies_its_proposals_on_all_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    run(etcd_node.main())
    assert capsys.readouterr().out == "".join(f"node {id} applied: one two three\n" for id in (1, 2, 3))


@pytest.mark.long
def test_large_state_example_keeps_a_write_concurrent_with_a_snapshot_across_a_restart(
    capsys: pytest.CaptureFixture[str],
) -> None:
    asyncio.run(large_state.main())
    lines = [f"{life} 50002 words; w1 came 2 times\n" for life in ("first life: ", "second life:")]
    assert capsys.readouterr().out == "".join(lines)


@pytest.mark.long
def test_durable_state_example_restarts_without_replaying_requests(capsys: pytest.CaptureFixture[str]) -> None:
    asyncio.run(durable_state.main())
    lines = capsys.readouterr().out.splitlines()
    assert lines == [
        "first life:  moved; anna has 100; 0 requests were replayed",
        "second life: moved; anna has 70; 0 requests were replayed",
    ]


@pytest.mark.long
def test_rocksdb_example_restarts_without_replaying_requests(capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")
    runpy.run_module("examples.durable_rocksdb", run_name="__main__")
    assert capsys.readouterr().out.splitlines() == [
        "first life:  6 words; be=2; 0 requests were replayed",
        "second life: 5 words; be=3 better=1 but=1; 0 requests were replayed",
    ]


def test_sqlite_storage_example_keeps_its_log_across_a_restart(capsys: pytest.CaptureFixture[str]) -> None:
    sqlite_storage.main()
    assert capsys.readouterr().out == "first life:  the log\nsecond life: the log survives\n"


def test_sqlite_storage_example_founds_no_group_at_a_restart(tmp_path):
    with pytest.raises(StorageError, match="missing"):
        sqlite_storage.run(tmp_path / "lost.db", b"word")


def test_sqlite_storage_example_matches_memory_storage_after_appends_and_snapshots(tmp_path: Path) -> None:
    kept, expected = SqliteStorage(tmp_path / "log.db", create=True), MemoryStorage()

    def save(entries: list[Entry], snapshot: Snapshot | None = None, state: HardState | None = None) -> None:
        kept.save(Ready(entries=entries, snapshot=snapshot, hard_state=state))
        if snapshot is not None:
            expected.apply_snapshot(snapshot)
        expected.append(entries)
        if state is not None:
            expected.set_hard_state(state)

    def check() -> None:
        first, last = expected.first_index(), expected.last_index()
        assert (kept.first_index(), kept.last_index()) == (first, last)
        assert kept.initial_state() == expected.initial_state()
        assert kept.snapshot() == expected.snapshot()
        for limit in (1, 20, NO_LIMIT) if last >= first else ():
            assert kept.entries(first, last + 1, limit) == expected.entries(first, last + 1, limit)
        assert [kept.term(i) for i in range(first - 1, last + 1)] == [
            expected.term(i) for i in range(first - 1, last + 1)
        ]

    save([Entry(EntryType.EntryNormal, 1, index, b"x" * index) for index in range(1, 6)], state=HardState(1, 1, 2))
    check()
    save([Entry(EntryType.EntryNormal, 2, index, b"y") for index in range(4, 7)], state=HardState(2, 1, 3))
    check()
    kept.close()
    kept = SqliteStorage(tmp_path / "log.db")
    check()
    kept.keep_snapshot(3, ConfState((1,)), b"state")
    expected.create_snapshot(3, ConfState((1,)), b"state")
    expected.compact(3)
    check()
    with pytest.raises(CompactedError):
        kept.entries(3, 5, NO_LIMIT)
    with pytest.raises(CompactedError):
        kept.term(2)
    with pytest.raises(UnavailableError):
        kept.term(7)
    save([], snapshot=Snapshot(b"far", SnapshotMetadata(ConfState((1, 2)), 9, 3)), state=HardState(3, 0, 9))
    check()
    kept.close()


@pytest.mark.slow
def test_tcp_transport_example_replicates_a_proposal_to_all_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    tcp_transport.main()
    assert capsys.readouterr().out == "".join(f"node {id} applied: hello, over TCP\n" for id in (1, 2, 3))


@pytest.mark.parametrize(
    ("frame", "reason"),
    [((tcp_transport.MAX_FRAME_BYTES + 1).to_bytes(4), "MAX_FRAME_BYTES"), (b"\0\0\0\1\xff", "cannot be decoded")],
    ids=["too large", "undecodable"],
)
def test_tcp_transport_logs_an_error_and_disconnects_on_an_oversized_or_undecodable_frame(caplog, frame, reason):
    async def send():
        transport = tcp_transport.Transport(print, print, print)
        reader, writer = await asyncio.open_connection("127.0.0.1", await transport.listen("127.0.0.1"))
        writer.write(frame)
        assert await reader.read() == b""
        writer.close()
        await transport.close()

    asyncio.run(send())
    assert [(record.levelname, reason in record.message) for record in caplog.records] == [("ERROR", True)]


@pytest.mark.parametrize("host", ["", "0.0.0.0", "::", "192.0.2.1", "node.example"])
def test_tcp_transport_listens_beyond_loopback_only_if_it_is_told_to_be_insecure(monkeypatch, host):
    monkeypatch.setattr(asyncio, "start_server", start_server := AsyncMock(return_value=MagicMock()))
    transport = tcp_transport.Transport(print, print, print)
    with pytest.raises(ValueError, match="insecure=True"):
        asyncio.run(transport.listen(host))
    start_server.assert_not_called()
    asyncio.run(transport.listen(host, insecure=True))
    assert start_server.call_args.args[1] == (host or "0.0.0.0")


@pytest.mark.parametrize("flag", ["--listen=0.0.0.0:8101", "--listen=[::]:8101", "--cluster=1=192.0.2.1:9101"])
def test_counter_and_lock_listen_beyond_loopback_only_if_they_are_told_to_be_insecure(flag):
    add_server_options(parser := ArgumentParser())
    with pytest.raises(ValueError, match="--insecure"):
        host_options(parser.parse_args(["--id=1", flag]), "counter")
    options = host_options(parser.parse_args(["--id=1", flag, "--insecure"]), "counter")
    assert flag.rpartition("=")[2] in (options.client_address, options.founders[1])
    assert options.insecure


def test_minimal_ready_loop_example_has_at_most_80_lines() -> None:
    assert len(LOOP.read_text().splitlines()) <= 80


def test_ready_guide_shows_the_calls_of_the_minimal_loop_example_in_order() -> None:
    calls = re.compile(r"(has_ready|ready|apply_snapshot|append|set_hard_state|send|apply|advance)\(")
    loop = code_of("docs/ready.md", "The Ready loop")
    shown = calls.findall(loop[loop.index("while node.has_ready") :])
    source = LOOP.read_text()
    body = source[source.index("while self.node.has_ready") : source.index("    def send(")]
    assert calls.findall(body) == shown
