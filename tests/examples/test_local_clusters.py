"""The `local` command of raftexample and shardkv refuses to bootstrap a second cluster or use another's ports.

No command that starts nodes leaves them behind.
"""

import signal
import socket
import subprocess
import sys
from contextlib import suppress

import psutil
import pytest
from code_blocks import ROOT
from waiting import blocking_until

from examples.raftexample.local import main as raftexample
from examples.shardkv.local import main as shardkv
from pyraft.processes import check_one_cluster, free_ports


def give_data(directory, count):
    for id in range(1, count + 1):
        (directory / f"node-{id}").mkdir()
        (directory / f"node-{id}" / "raft.kind").touch()


@pytest.mark.parametrize(("before", "most"), [(1, 2), (2, 4), (3, 6)])
def test_restart_with_more_nodes_is_refused_only_if_those_without_data_form_a_majority(tmp_path, before, most):
    check_one_cluster(tmp_path, most + 1)
    give_data(tmp_path, before)
    for count in range(1, most + 1):
        check_one_cluster(tmp_path, count)
    with pytest.raises(ValueError, match="second one"):
        check_one_cluster(tmp_path, most + 1)


@pytest.mark.parametrize(("local", "flag"), [(raftexample, "-n"), (shardkv, "--hosts")])
def test_refused_restart_with_more_nodes_explains_how_to_grow_the_cluster(tmp_path, capsys, local, flag):
    give_data(tmp_path, 1)
    with pytest.raises(SystemExit, match="2"):
        local([flag, "3", "--data-dir", str(tmp_path)])
    assert "To grow the cluster" in capsys.readouterr().err
    assert not (tmp_path / "node-2").exists()


@pytest.mark.parametrize(("local", "flag"), [(raftexample, "-n"), (shardkv, "--hosts")])
def test_refused_restart_escapes_control_characters_in_the_directory_name(tmp_path, capsys, local, flag):
    directory = tmp_path / "\x1b[2J"
    directory.mkdir()
    give_data(directory, 1)
    with pytest.raises(SystemExit, match="2"):
        local([flag, "3", "--data-dir", str(directory)])
    assert r"\x1b[2J has a cluster" in capsys.readouterr().err


def test_shardkv_does_not_start_on_the_ports_of_another_cluster(tmp_path, capsys):
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(SystemExit, match="1"):
        shardkv(["--hosts", "1", "--port", str(other.getsockname()[1]), "--data-dir", str(tmp_path)])
    assert "another --port" in capsys.readouterr().err


def has_ended(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


@pytest.mark.long
@pytest.mark.posix
@pytest.mark.parametrize(
    ("words", "name"),
    [
        ("raftexample local -n 1 --data-dir {data} --port {port} --peer-port {peer}", "SIGHUP"),
        ("raftexample chaos --nodes 1 --faults kill --directory {data}", "SIGHUP"),
        ("shardkv local --hosts 1 --http 0 --data-dir {data} --port {port} --peer-port {peer}", "SIGHUP"),
        ("shardkv load --hosts 1 --seconds 600 --data-dir {data} --port {port} --peer-port {peer}", "SIGTERM"),
    ],
)
def test_command_stops_its_nodes_at_a_signal(tmp_path, words, name):
    port, peer = free_ports(2)
    program, *arguments = (word.format(data=tmp_path, port=port, peer=peer) for word in words.split())
    number, nodes = getattr(signal, name), []
    with subprocess.Popen(
        [sys.executable, "-m", f"examples.{program}", *arguments],
        cwd=ROOT,
        preexec_fn=lambda: signal.signal(number, signal.SIG_DFL),  # noqa: PLW1509  # The tests may run under nohup.
    ) as command:
        try:
            blocking_until(lambda: any(tmp_path.rglob("raft.kind")), seconds=120)
            nodes = blocking_until(lambda: psutil.Process(command.pid).children(recursive=True))
            command.send_signal(number)
            assert command.wait(120) > 0
            blocking_until(lambda: all(map(has_ended, nodes)))
        finally:
            for process in (command, *nodes):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
