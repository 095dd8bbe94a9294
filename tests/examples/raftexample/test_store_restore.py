"""`raftexample restore`: a new store has exactly the keys of a backup, or no node starts on its directory."""

import asyncio
import io
import json
import sys
from contextlib import aclosing

import aiohttp
import pytest
from processes import QUICK, Scenario, run
from store_cluster import StoreCluster

from examples.raftexample import ctl
from examples.raftexample import restore as command
from examples.raftexample.api import MAX_KEY_BYTES, MAX_VALUE_BYTES
from examples.raftexample.chaos.cluster_processes import ClusterProcesses
from examples.raftexample.client import Client
from examples.raftexample.ctl import backup_file
from pyraft.host import DataDirectoryError

VALUES = {b"a": b"pay 1000", b"-/status": b"", b"\xff": b"\x00\x80"}
LINE = b'{"key": "a", "value": "1"}\n'


@pytest.fixture
def file(tmp_path):
    backup_file.write(tmp_path / "backup", 18, VALUES)
    return tmp_path / "backup"


def restore(file, *options):
    return command.main([str(file), "--data-dir", str(file.parent / "node-1"), *options])


def served(directory):
    """Return the values and revisions with which the restored node starts."""
    with StoreCluster(directory, 1) as cluster:
        return {key: pair[:2] for key, pair in cluster.nodes[1].store.copy_pairs()[1].items()}


DAMAGES = {
    "the file is empty": lambda _: b"\n",
    "its checksum does not match": lambda whole: whole.replace(b"pay 1", b"pay 9"),
    "it has 1 keys, and was written with 3": lambda whole: whole.splitlines()[0],
    "use a newer raftexample": lambda whole: whole.replace(b'"version": 2', b'"version": 4'),
    "several backups in one file": lambda whole: whole * 2,
    "it has two values": lambda _: LINE + LINE.replace(b"1", b"2"),
    "line 2: expected a backup": lambda _: LINE + b"[]",
    "line 2: not UTF-8": lambda _: LINE + '{"key": "ü", "value": ""}'.encode("cp1252"),
    "line 2: longer than": lambda _: LINE + bytes(7 << 20),
    "repeats the name": lambda _: b'{"key": "a", "value": "1", "key": "b"}',
    "nested more than": lambda _: b"[" * 100_000,
    "keys have 1 to 4096 bytes": lambda _: LINE + b'{"key": "", "value": ""}',
}


@pytest.mark.parametrize("words", DAMAGES)
def test_invalid_backup_is_refused_in_one_line_and_leaves_no_directory(file, words, capsys):
    file.write_bytes(DAMAGES[words](file.read_bytes()))
    assert restore(file) == 1
    (said,) = capsys.readouterr().err.splitlines()
    assert (words in said, str(file) in said) == (True, True), said
    assert list(file.parent.iterdir()) == [file]


@pytest.mark.posix
def test_endless_line_is_refused(tmp_path, capsys):
    assert command.main(["/dev/zero", "--data-dir", str(tmp_path)]) == 1
    assert "line 1: longer than" in capsys.readouterr().err


@pytest.mark.slow
def test_longest_line_that_a_store_can_write_is_restored(file):
    key, value = b"\x01" * MAX_KEY_BYTES, b"\x01" * MAX_VALUE_BYTES
    backup_file.write(file, 2**53, {key: value})
    assert restore(file) == 0
    assert served(file.parent) == {key: (value, 2**53)}


@pytest.mark.slow
def test_directory_of_a_store_is_refused_and_left_as_it_is(file, capsys):
    assert restore(file) == 0
    before = served(file.parent)
    origin = (file.parent / "node-1" / "store-origin").read_bytes()
    backup_file.write(file, 19, {b"other": b""})
    assert restore(file) == 1
    assert "Choose an empty directory" in capsys.readouterr().err
    assert (file.parent / "node-1" / "store-origin").read_bytes() == origin
    assert served(file.parent) == before == {key: (value, 18) for key, value in VALUES.items()}


@pytest.mark.slow
def test_no_node_starts_after_an_interrupted_restore_until_it_is_run_again(file, monkeypatch):
    def interrupt(*arguments, note=command.note_restore):
        note(*arguments)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(command, "note_restore", interrupt)
        assert restore(file) == 130
    with pytest.raises(DataDirectoryError, match="Run the restore again"):
        served(file.parent)
    assert restore(file) == 0
    assert served(file.parent).keys() == VALUES.keys()


def test_ctl_names_the_command_that_restores(file, capsys):
    with pytest.raises(SystemExit, match="2"):
        ctl.main(["restore", str(file)])
    assert "run `raftexample restore FILE`" in capsys.readouterr().err


def test_node_that_joins_is_not_restored(file, capsys):
    with pytest.raises(SystemExit, match="2"):
        restore(file, "--join", "127.0.0.1:1", "--listen", "127.0.0.1:2")
    assert "only initial members" in capsys.readouterr().err


@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_gets_progress_bars(file, monkeypatch, is_terminal):
    stream = io.StringIO()
    stream.isatty = lambda: is_terminal
    monkeypatch.setattr(sys, "stderr", stream)
    assert restore(file) == 0
    assert [f"{step}:   0%" in stream.getvalue() for step in ("checking", "restoring")] == [is_terminal] * 2


@pytest.mark.long
def test_store_that_is_restored_with_one_member_late_loses_no_key_no_write_and_no_watch(tmp_path, file):
    def restore_and_start(cluster, id):
        assert command.main([str(file), *cluster.command(id)[3:]]) == 0
        cluster.start(id)

    async def scenario(cluster):
        async with Client(cluster.urls) as client, aiohttp.ClientSession() as http:
            nodes = Scenario(cluster, client, http)
            restore_and_start(cluster, 1)
            await nodes.until(1, lambda status: status["keys"] == len(VALUES))
            assert [(await nodes.ask("GET", 1, path))[0] for path in ("/-/health", "/-/ready")] == [200, 503]
            assert "restore" in json.loads((await nodes.ask("GET", 1, "/-/ready"))[1])["reason"]

            first_write = asyncio.create_task(nodes.ask("PUT", 1, "/early", b"1"))
            restore_and_start(cluster, 2)
            await cluster.wait_for_leader(client)
            await first_write
            begin = await client.put(2, "early", b"1")
            assert begin > 10**9
            async with aclosing(client.watch(1, since=begin)) as watch:
                await anext(watch)
                restore_and_start(cluster, 3)
                await cluster.wait_for_leader(client)
                assert await client.put(3, "late", b"2") == begin + 1
                while (await anext(watch)).changes != {b"late": b"2"}:
                    pass
            for id in cluster.nodes:
                cluster.kill(id)
            cluster.start_all()
            await cluster.wait_until_equal(client)
            for id in cluster.nodes:
                assert await client.export(id) == (begin + 1, VALUES | {b"early": b"1", b"late": b"2"})

    with ClusterProcesses(tmp_path, 3, QUICK) as cluster:
        run(scenario(cluster))
