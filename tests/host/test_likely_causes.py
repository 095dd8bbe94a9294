"""After an everyday mistake, errors and log lines point to its cause."""

import asyncio
import errno
import logging
import shutil
from contextlib import suppress
from pathlib import Path

import pytest
from real_hosts import free_addresses
from waiting import until

from pyraft.host import (
    Client,
    DataDirectoryError,
    DirectoryLockedError,
    GroupError,
    GroupOptions,
    Host,
    HostError,
    HostOptions,
    support,
)
from pyraft.service import Service, Settings
from pyraft.util import native


class Empty:
    def apply(self, requests):
        return [b""] * len(requests)

    def capture(self):
        return lambda: b"state"

    def install(self, data):
        pass


def alone(directory=None, node=1):
    return Host.open(HostOptions(cluster="shop", node=node, founders={node: "127.0.0.1:0"}, data_dir=directory))


async def write_and_snapshot(directory=None, node=1, name="orders", machine=None):
    async with await alone(directory, node) as host:
        group = await host.open_group(name, machine or Empty(), options=GroupOptions(isolate_apply_errors=True))
        await group.propose(b"x")
        await group.snapshot()


def deny(monkeypatch, part):
    """Refuse to open the paths that have `part`. File modes would not stop a test that runs as root."""

    def guarded(opener):
        def open_unless_denied(path, *args, **more):
            if part in Path(path).parts:
                raise PermissionError(errno.EACCES, "Permission denied", str(path))
            return opener(path, *args, **more)

        return open_unless_denied

    monkeypatch.setattr(native, "open_file", guarded(native.open_file))
    monkeypatch.setattr(Path, "open", guarded(Path.open))


@pytest.mark.parametrize("file", ["raft.lock", "raft.mark", "raft.kind"])
def test_permission_error_on_a_log_file_suggests_chown(tmp_path, monkeypatch, file):
    asyncio.run(write_and_snapshot(tmp_path))
    deny(monkeypatch, file)
    with pytest.raises(DataDirectoryError, match="`chown -R`"):
        asyncio.run(write_and_snapshot(tmp_path))


def test_permission_error_on_a_snapshot_suggests_chown(tmp_path, monkeypatch, caplog):
    asyncio.run(write_and_snapshot(tmp_path))
    deny(monkeypatch, "machine")
    with pytest.raises(GroupError, match="`chown -R`") as caught:
        asyncio.run(write_and_snapshot(tmp_path))
    assert "backup" not in f"{caught.value} {caplog.text}"


def test_old_copy_refusal_mentions_that_a_copy_may_have_been_started_elsewhere(tmp_path, caplog):
    founders = dict(enumerate(free_addresses(2), 1))

    def start(node, name):
        return Host.open(
            HostOptions(cluster="shop", node=node, founders=founders, data_dir=tmp_path / name, tick_seconds=0.02)
        )

    async def write(name):
        async with await start(1, "peer") as peer, await start(2, name) as host:
            groups = await asyncio.gather(*(one.open_group("orders", Empty()) for one in (peer, host)))
            await groups[0].propose(b"x")

    async def scenario():
        await write("original")
        shutil.copytree(tmp_path / "original", tmp_path / "copy")
        await write("copy")
        await write("copy")
        async with await start(1, "peer"), await start(2, "original"):
            await until(lambda: "neither votes" in caplog.text)

    asyncio.run(scenario())
    assert {"started elsewhere" in line for line in caplog.messages if "old copy" in line} == {True}


def test_peer_that_disconnects_before_the_handshake_is_not_logged_as_a_tls_mismatch(caplog):
    async def scenario():
        async with await alone() as host:
            _, writer = await asyncio.open_connection(*host.address.split(":"))
            writer.close()
            await until(lambda: "could not be established" in caplog.text)

    asyncio.run(scenario())
    assert "TLS" not in caplog.text


def test_client_error_suggests_the_open_files_limit_if_the_server_hangs_up_at_once():
    async def scenario():
        async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            async with Client([address], seconds=1) as client:
                await client.propose(b"x")

    with pytest.raises(HostError, match="limit on open files"):
        asyncio.run(scenario())


def test_second_start_on_a_directory_says_that_this_process_holds_the_lock(tmp_path):
    async def scenario():
        settings = Settings(cluster="shop", node=1, founders={1: free_addresses(1)[0]}, data_dir=tmp_path)
        async with Service(settings=settings):
            with pytest.raises(DirectoryLockedError, match="This process"):
                await Service(settings=settings).start()

    asyncio.run(scenario())


def test_host_logs_node_ids_in_decimal_and_not_in_hex(caplog):
    caplog.set_level(logging.DEBUG, "pyraft")
    asyncio.run(write_and_snapshot(node=0xFACADE))
    assert f"{0xFACADE}: leader at term" in caplog.text
    assert "facade" not in caplog.text


@pytest.mark.parametrize("method", ["apply", "capture"])
def test_exception_notes_escape_a_newline_in_the_group_name(method):
    machine, error = Empty(), ZeroDivisionError()

    def fail(*_):
        raise error

    setattr(machine, method, fail)
    with suppress(HostError, ZeroDivisionError):
        asyncio.run(write_and_snapshot(name="two\nlines", machine=machine))
    assert r"group two\nlines" in error.__notes__[0]


def test_file_helpers_rename_and_remove_accept_str_paths(tmp_path):
    (tmp_path / "draft").touch()
    support.rename(f"{tmp_path}/draft", f"{tmp_path}/final")
    native.remove(f"{tmp_path}/final")
    assert not list(tmp_path.iterdir())
