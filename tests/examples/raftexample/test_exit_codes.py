"""raftexample's exit code and error line for each cause of failure."""

import asyncio
import errno
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from examples.raftexample.chaos import disks
from examples.raftexample.server import node
from examples.raftexample.settings import parse
from pyraft.host import GroupError, Host, LogError, NewerVersionError

CAUSES = {
    "a full log": (LogError("raft.db", "No space left on device"), 74),
    "a full disk": (OSError(errno.ENOSPC, "No space left on device"), 74),
    "a newer version": (NewerVersionError("use a newer version"), 1),
    "a bug": (ValueError("by a bug"), 70),
}


def alone(directory, *more):
    return ["--cluster", "http://127.0.0.1:0", "--port", "0", "--data-dir", str(directory / "d"), *more]


def exit_code(arguments):
    return asyncio.run(asyncio.wait_for(node.run(parse(arguments)), 60))


@pytest.mark.slow
@pytest.mark.parametrize("is_starting", [True, False], ids=["at the start", "later"])
@pytest.mark.parametrize(("cause", "code"), CAUSES.values(), ids=CAUSES)
def test_exit_code_depends_on_the_cause_of_a_failure_and_not_on_when_it_occurs(
    tmp_path, monkeypatch, capsys, cause, code, is_starting
):
    start, codes, started = node.Node.start, [], []

    async def fail(*_, **__):
        raise GroupError("group store was not opened: this node has failed") from cause

    async def start_and_fail(self):
        await start(self)
        started.append(self)
        self.host.fail(cause)

    async def run():
        codes.append(await node.run(parse(alone(tmp_path))))
        for one in started:
            await one.stop()

    monkeypatch.setattr(node.os, "_exit", codes.append)
    monkeypatch.setattr(*((Host, "open_group", fail) if is_starting else (node.Node, "start", start_and_fail)))
    asyncio.run(run())
    assert codes[0] == code
    said = capsys.readouterr().err
    assert str(cause) in said
    assert code == 70 or len(said.splitlines()) == 1


@pytest.mark.parametrize("option", ["--port", "--stream-port", "--listen"])
def test_port_in_use_exits_with_temporary_failure_code_75(tmp_path, capsys, option):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert exit_code(alone(tmp_path, option, f"127.0.0.1:{port}" if option == "--listen" else str(port))) == 75
    assert capsys.readouterr().err.count("cannot listen") == 1


def test_startup_error_escapes_control_characters_in_the_directory_name(tmp_path, capsys):
    (tmp_path / "\x1b[2J").touch()
    assert exit_code(alone(tmp_path / "\x1b[2J")) == 1
    said = capsys.readouterr().err
    assert r"\x1b[2J" in said
    assert "\x1b" not in said


def test_unresolved_host_name_exits_with_temporary_failure_code_75(tmp_path, monkeypatch):
    def unknown(*_, **__):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert exit_code(alone(tmp_path, "--listen", "localhost:0")) == 75


@pytest.mark.long
@pytest.mark.parametrize(
    "blocks", [pytest.param(0, marks=pytest.mark.extended), 2, pytest.param(5, marks=pytest.mark.extended)]
)
@pytest.mark.parametrize("log", ["sqlite", "segments", "rocksdb"])
def test_start_on_a_full_disk_exits_74_without_a_traceback(tmp_path, monkeypatch, log, blocks):
    if log == "rocksdb":
        pytest.importorskip("rocksdict")
    if not disks.compile_library(tmp_path / "disk.so"):
        pytest.skip("needs Linux and a C compiler")
    (tmp_path / "trigger").write_text(f"1 full {blocks}")
    monkeypatch.setenv("LD_PRELOAD", disks.preload_path(tmp_path / "disk.so"))
    monkeypatch.setenv("FAULTY_DIRECTORY", str(tmp_path / "d"))
    monkeypatch.setenv("FAULTY_TRIGGER", str(tmp_path / "trigger"))
    command = [sys.executable, "-m", "examples.raftexample", *alone(tmp_path, "--log", log)]
    done = subprocess.run(
        command, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=30, check=False
    )
    assert done.returncode == 74, done.stderr
    assert "Traceback" not in done.stderr
