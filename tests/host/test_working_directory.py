"""Relative paths keep their meaning when the program changes its working directory, or somebody renames it."""

import asyncio
import os
from contextlib import closing
from pathlib import Path

import pytest
import trustme
from certificates import files
from durable_sums import KINDS
from host_cluster import Notebook
from real_hosts import run

from pyraft import Config, MemoryStorage
from pyraft.admin import AdminClient, Metrics, serve_admin
from pyraft.host import Host, HostOptions, backup
from pyraft.processes import free_ports
from rafttest.record import RecordingNode

NODE = {"cluster": "c", "node": 1, "founders": {1: "127.0.0.1:1"}}


@pytest.fixture
def home(tmp_path, monkeypatch):
    """The first working directory. The one that `leave` changes to must stay empty."""
    for name in ("home", "other"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "home")
    yield tmp_path / "home"
    assert os.listdir(tmp_path / "other") == []


def leave(home):
    os.chdir(home.with_name("other"))
    return home


def rename(home):
    return home.rename(home.with_name("renamed"))


def open_host(directory, **more):
    return Host.open(HostOptions(**NODE, listen="127.0.0.1:0", data_dir=directory, tick_seconds=0.01, **more))


async def write_around_a_snapshot(host, name="notes"):
    group = await host.open_group(name, Notebook())
    await group.propose(b"before")
    await group.snapshot()
    await group.propose(b"after")


async def has_both_writes(directory):
    async with await open_host(directory) as host:
        await (await host.open_group("notes", notebook := Notebook())).read()
    return notebook.lines == [b"before", b"after"]


@pytest.mark.parametrize("log", ["segments", "sqlite", "rocksdb"])
@pytest.mark.parametrize("leaves_during_the_start", [False, True])
def test_host_keeps_its_log_and_snapshots_in_the_original_directory_after_chdir(home, log, leaves_during_the_start):
    if log == "rocksdb":
        pytest.importorskip("rocksdict")

    async def scenario():
        if leaves_during_the_start:
            asyncio.get_running_loop().call_soon(leave, home)
        async with await open_host("data", log=log) as host:
            leave(home)
            await write_around_a_snapshot(host)
            assert host.options.data_dir == Path("data")
            assert Metrics(host).registry.get_sample_value("pyraft_data_dir_bytes") > 0
        assert await has_both_writes(home / "data")

    run(scenario())
    assert os.listdir(home) == ["data"]


def test_data_dir_with_dot_dot_follows_symlinks_and_survives_removal_of_the_old_cwd(home, tmp_path):
    (tmp_path / "volume/inner").mkdir(parents=True)
    (tmp_path / "link").symlink_to("volume/inner")

    async def scenario():
        async with await open_host("../link/../data") as host:
            leave(home).rmdir()
            await write_around_a_snapshot(host)
        assert await has_both_writes(tmp_path / "volume/data")

    run(scenario())


def test_rocksdb_log_works_in_a_working_directory_whose_name_is_not_utf_8(home):
    pytest.importorskip("rocksdict")
    os.mkdir(b"caf\xe9")
    os.chdir(b"caf\xe9")

    async def scenario():
        async with await open_host("data", log="rocksdb") as host:
            await write_around_a_snapshot(host)
        assert await has_both_writes("data")

    run(scenario())


@pytest.mark.parametrize("kind", KINDS.values())
def test_durable_machines_capture_and_install_in_the_original_directory_after_chdir(home, kind):
    async def scenario(original, restored):
        async with await open_host("data") as host:
            group = await host.open_group("sums", original)
            await group.propose(b"a 5")
            asyncio.get_running_loop().call_soon(leave, home)
            await backup.save(group, "backup")
        backup.restore(home / "backup", home / "restored", **NODE)
        async with await open_host(home / "restored") as host:
            assert await (await host.open_group("sums", restored)).propose(b"a 1") == b"6"

    with closing(kind("state-1")) as original, closing(kind("state-2")) as restored:
        run(scenario(original, restored))


def test_save_all_and_restore_all_keep_their_relative_paths_across_chdir(home):
    async def scenario():
        async with await open_host("data") as host:
            await write_around_a_snapshot(host)
            await write_around_a_snapshot(host, "more")
            await backup.save_all(host, "set", progress=lambda *_: leave(home))
        os.chdir(home)
        backup.restore_all("set", "restored", **NODE, progress=lambda *_: leave(home))
        assert await has_both_writes(home / "restored")

    run(scenario())


@pytest.mark.parametrize("move", [leave, rename])
def test_admin_port_rereads_its_token_and_certificates_after_chdir_or_rename(home, tmp_path, move):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    tls = files(Path(), "node-1", trustme.CA())
    Path("token").write_text("old" * 12)

    async def scenario():
        async with (
            await open_host(tmp_path / "data") as host,
            await serve_admin(host, address, tls=tls, token_file="token"),
            AdminClient(address, token="old" * 12, authority=tls.authority) as old_client,
            AdminClient(address, token="new" * 12, authority=tls.authority) as new_client,
        ):
            place = move(home)
            assert (await old_client.status()).nodes
            files(place, "node-1", trustme.CA())
            (place / "token").write_text("new" * 12)
            async with AdminClient(address, token="new" * 12, authority=place / tls.authority) as later_client:
                assert (await later_client.status()).nodes
            assert (await new_client.status()).nodes

    run(scenario())


@pytest.mark.parametrize("move", [leave, rename])
def test_recording_rotates_its_segments_in_one_directory_after_chdir_or_rename(home, move):
    def record():
        for _ in range(2000):
            node.tick()
            node.ready()
            node.advance()

    config = Config(id=1, storage=MemoryStorage())
    with closing(RecordingNode(config, "recording", segment_bytes=4096, total_bytes=16384)) as node:
        record()
        earlier = set(os.listdir("recording"))
        place = move(home)
        record()
    later = set(os.listdir(place / "recording"))
    assert min(len(earlier), len(later)) > 1
    assert earlier.isdisjoint(later)


@pytest.mark.parametrize(("method", "verify"), [("backup", backup.verify), ("backup_all", backup.verify_all)])
def test_admin_client_backup_keeps_its_relative_path_across_chdir(home, method, verify):
    address = f"127.0.0.1:{free_ports(1)[0]}"

    async def scenario():
        async with await open_host("data") as host, await serve_admin(host, address), AdminClient(address) as admin:
            await write_around_a_snapshot(host)
            asyncio.get_running_loop().call_soon(leave, home)
            await getattr(admin, method)("saved")

    run(scenario())
    assert verify(home / "saved")


def test_an_admin_client_rereads_its_key_and_certificate_after_chdir(home, tmp_path):
    address, trusted, untrusted = f"127.0.0.1:{free_ports(1)[0]}", trustme.CA(), trustme.CA()
    of_port, of_client = files(tmp_path, "node-1", trusted), files(Path(), "admin", untrusted)
    relative = {"certificate": of_client.certificate, "key": of_client.key}

    async def scenario():
        async with (
            await open_host(tmp_path / "data") as host,
            await serve_admin(host, address, tls=of_port),
            AdminClient(address, authority=of_port.authority, **relative) as client,
        ):
            earlier_directory = leave(home)
            files(earlier_directory, "admin", trusted)
            assert len((await client.status()).nodes) == 1

    run(scenario())
