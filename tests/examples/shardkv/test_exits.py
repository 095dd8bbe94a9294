"""`shardkv serve` ends with one line and one status for each cause."""

from __future__ import annotations

import errno
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from test_store_on_hosts import run, store

from examples.shardkv import exits
from examples.shardkv.states import States
from pyraft.processes import free_ports

ROOT = Path(__file__).parents[3]


def full_sqlite() -> sqlite3.Error:
    with closing(sqlite3.connect(":memory:")) as connection, pytest.raises(sqlite3.Error) as caught:
        connection.executescript("PRAGMA max_page_count = 1; CREATE TABLE rows (key)")
    return caught.value


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (OSError(errno.ENOSPC, "No space left on device"), 74),
        (full_sqlite(), 74),
        (Exception("IO error: No space left on device: While appending to file: 000004.log"), 74),
        (Exception("Corruption: block checksum mismatch"), 1),
        (FileNotFoundError(errno.ENOENT, "no certificate"), 1),
        (socket.gaierror(socket.EAI_AGAIN, "no name yet"), 75),
        (ZeroDivisionError(), 70),
    ],
)
def test_only_an_unexpected_error_is_logged_with_a_traceback(
    error: Exception, status: int, caplog: pytest.LogCaptureFixture
) -> None:
    assert exits.report(1, error) == status
    assert [bool(record.exc_info) for record in caplog.records] == [status == 70]


@pytest.mark.slow
def test_error_during_node_shutdown_does_not_mask_the_exception_that_caused_the_shutdown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1):
            monkeypatch.setattr(States, "close", lambda _: 1 / 0)
            raise OSError(errno.ENOSPC, "the cause")

    with pytest.raises(OSError, match="the cause"):
        run(scenario())


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--cluster", "--streams grpc --cluster", "--listen", "--http", "--admin", "--grpc"])
def test_port_in_use_exits_75_with_one_message_and_no_traceback(tmp_path: Path, flag: str) -> None:
    peer, client = (f"127.0.0.1:{port}" for port in free_ports(2))
    command = [sys.executable, "-m", "examples.shardkv", "serve", "--id", "1", "--data-dir", str(tmp_path / "data")]
    command += ["--cluster", f"1={peer}", "--servers", client, "--listen", client, *flag.split()]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        command.append(f"{'1=' if 'cluster' in flag else ''}127.0.0.1:{taken.getsockname()[1]}")
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr.count("node 1 stops: "), "Traceback" in done.stderr) == (75, 1, False)
