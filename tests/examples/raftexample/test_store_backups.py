"""`ctl backup` and `ctl restore`: a file is whole or refused, and no revision is used twice."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
import urllib.request
from types import SimpleNamespace
from unittest.mock import AsyncMock
from urllib.error import HTTPError

import pytest
from store_cluster import StoreCluster

from examples.raftexample.api import exports
from examples.raftexample.client import Client, RefusedError, UnavailableError
from examples.raftexample.ctl import backup_file, main
from examples.raftexample.lost_revisions import note_origin, was_recovered
from examples.raftexample.revisions import revision_beyond
from examples.raftexample.store import formats
from pyraft.host.recovery import recover
from pyraft.user_input import InputError

VALUES = {b"a": b"pay 1000", b"b": "grün\u2028".encode(), b"\xff": b"\x00\x80", b"d": b""}


@pytest.fixture
def file(tmp_path):
    backup_file.write(tmp_path / "backup", 18, VALUES)
    return tmp_path / "backup"


@pytest.fixture
def ctl(capsys):
    def run(cluster, *arguments):
        code = main(["--endpoints", ",".join(cluster.urls().values()), "--timeout", "60", *map(str, arguments)])
        return code, "".join(capsys.readouterr())

    return run


def ask(cluster, method, path, headers=None):
    request = urllib.request.Request(cluster.url(1) + path, None, headers or {}, method=method)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as answer:
            return answer.status
    except HTTPError as error:
        with error:
            return error.code


@pytest.mark.slow
def test_damaged_backup_is_refused_or_yields_the_original_data(file):
    whole, rng = file.read_bytes(), random.Random(1)
    lines = whole.splitlines(keepends=True)
    damaged = [whole[:end] for end in range(1, len(whole), 3)]
    damaged += [b"".join(lines[:at] + lines[at + 1 :]) for at in range(len(lines))]
    damaged += [whole + lines[1], whole + whole, whole + b'{"key": "e", "value": ""}']
    damaged += [whole[:at] + bytes([whole[at] ^ 1 << rng.randrange(8)]) + whole[at + 1 :] for at in range(len(whole))]
    refused = 0
    for data in damaged:
        file.write_bytes(data)
        try:
            assert backup_file.read(file) == (sorted(VALUES.items()), 18), data
        except InputError:
            refused += 1
    assert refused > 0.8 * len(damaged)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_backup_saved_with_another_encoding_and_crlf_still_verifies(file, encoding):
    lines = [json.dumps(json.loads(line), ensure_ascii=False) for line in file.read_text().splitlines()]
    file.write_bytes("\r\n".join([*lines, "", " "]).encode(encoding))
    assert backup_file.read(file) == (sorted(VALUES.items()), 18)


def test_backup_lines_keep_the_key_and_value_fields_of_version_1(file):
    lines = map(json.loads, file.read_text().splitlines())
    assert [(line["key"], line["value"]) for line in lines][::2] == [("a", "pay 1000"), ("d", "")]


def test_backup_of_an_empty_store_reads_back_with_its_revision(file):
    backup_file.write(file, 7, {})
    assert backup_file.read(file) == ([], 7)


def test_failed_backup_keeps_the_previous_backup_file(file, monkeypatch):
    def fail(_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("os.fsync", fail)
    with pytest.raises(OSError, match=r"No space left.*backup'"):
        backup_file.write(file, 19, {})
    assert list(file.parent.iterdir()) == [file]
    assert backup_file.read(file).revision == 18


@pytest.mark.slow
def test_restore_of_an_invalid_backup_exits_3_and_leaves_the_store_unchanged(tmp_path, file, ctl):
    good = b'{"key": "a", "value": "1"}\n' * 200
    files = {
        "its checksum does not match": file.read_bytes().replace(b"pay 1", b"pay 9"),
        "it has 1 keys, and was written with 4": file.read_bytes().splitlines()[0],
        "use a newer raftexample": file.read_bytes().replace(b'"version": 2', b'"version": 3'),
        "line 201: expected a backup": good + b"[]",
        "line 201: not UTF-8": good + '{"key": "ü", "value": ""}'.encode("cp1252"),
        "nested more than": b"[" * 100_000,
        "keys have 1 to 4096 bytes": good + b'{"key": "", "value": ""}',
    }
    with StoreCluster(tmp_path, 1) as cluster:
        for words, data in files.items():
            file.write_bytes(data)
            code, said = ctl(cluster, "restore", file)
            assert (code, words in said, said.count("\n")) == (3, True, 1), said
        assert cluster.nodes[1].store.is_new


@pytest.mark.slow
def test_restore_of_an_empty_file_succeeds_and_warns_that_nothing_was_restored(tmp_path, file, ctl):
    file.write_bytes(b"")
    with StoreCluster(tmp_path, 1) as cluster:
        code, said = ctl(cluster, "restore", file)
        assert (code, said.count("warning"), "nothing was restored" in said) == (0, 1, True)
        assert cluster.nodes[1].store.is_new


@pytest.mark.long
@pytest.mark.parametrize("is_first_version", [False, True])
def test_restored_store_rejects_revisions_of_the_old_store(tmp_path, ctl, is_first_version):
    """A backup is restored into a new cluster, while clients may still hold revisions from the original cluster or from
    an earlier restore. Conditional writes and watches that use such a revision must fail.
    """
    file = tmp_path / "backup"
    with StoreCluster(tmp_path / "old", 1) as old:
        assert ctl(old, "put", "balance", "1")[0] == 0
        assert ctl(old, "backup", file) == (0, "1 keys, as of revision 2\n")
        assert ctl(old, "restore", file) == (0, "1 keys\n")
        assert old.nodes[1].store.revision == 3, "its own store goes on as it is"
    if is_first_version:
        file.write_text('{"key": "balance", "value": "1"}\n')
    known = 3
    for name in ("new", "newer"):
        with StoreCluster(tmp_path / name, 1) as new:
            code, said = ctl(new, "restore", file)
            assert (code, "cannot be checked" in said) == (0, is_first_version)
            assert ctl(new, "get", "balance") == (0, "1\n")
            assert ask(new, "PUT", "/balance", {"If-Match": f'"{known}"'}) == 412
            assert ask(new, "GET", f"/-/watch?from={known + 1}") == 410
            assert known < new.nodes[1].store.revision < 1 << 53
            known = new.nodes[1].store.revision


@pytest.mark.long
def test_restore_into_a_new_store_skips_revisions_although_a_member_is_down(tmp_path, file, ctl, monkeypatch):
    monkeypatch.setattr(formats, "COMMON", 3)  # as before the leader's proposal of the format is applied
    with StoreCluster(tmp_path, 3) as cluster:
        cluster.stop(3)
        assert ctl(cluster, "restore", file) == (0, "4 keys\n")
        assert cluster.nodes[1].store.revision > 10**9


@pytest.mark.long
def test_restore_at_an_old_format_with_a_member_down_suggests_reuse_revisions(tmp_path, file, ctl, monkeypatch):
    """A cluster of release 0.18 can still be at format 4, and then refuses to skip revisions."""
    monkeypatch.setattr(formats, "COMMON", 4)
    monkeypatch.setattr(Client, "advance_revision", AsyncMock(side_effect=RefusedError("this needs format 5")))
    with StoreCluster(tmp_path, 3) as cluster:
        cluster.stop(3)
        code, said = ctl(cluster, "restore", file)
        assert (code, "members 3 do not answer" in said, "--reuse-revisions" in said) == (3, True, True)
        assert cluster.nodes[1].store.is_new
        assert ctl(cluster, "restore", file, "--reuse-revisions") == (0, "4 keys\n")


@pytest.mark.slow
def test_advance_revision_raises_the_store_revision_and_leaves_key_revisions_unchanged(tmp_path, ctl):
    with StoreCluster(tmp_path, 1) as cluster:
        assert ctl(cluster, "put", "a", "1") == (0, "revision 2\n")
        assert ctl(cluster, "advance-revision")[0] == 0
        assert ask(cluster, "GET", "/-/watch?from=3") == 410
        assert ask(cluster, "POST", f"/-/revision?to={(1 << 62) + 1}") == 400
        assert ask(cluster, "PUT", "/a", {"If-Match": '"2"'}) == 204
        assert cluster.nodes[1].store.revision > 10**9


@pytest.mark.long
def test_revision_jumps_past_lost_writes_only_on_the_first_start_after_disaster_recovery(tmp_path, ctl):
    def write(cluster):
        assert ctl(cluster, "put", "a", "1")[0] == 0
        return cluster.nodes[1].store.revision

    with StoreCluster(tmp_path / "store", 1) as cluster:
        assert ctl(cluster, "upgrade")[0] == 0
        first = write(cluster)
        directory = cluster.nodes[1].host.options.data_dir
    shutil.copytree(directory, tmp_path / "survivor")
    with StoreCluster(tmp_path / "store", 1) as cluster:
        lost = write(cluster)
    shutil.rmtree(directory)
    (tmp_path / "survivor").rename(directory)
    recover(directory)
    with StoreCluster(tmp_path / "store", 1) as cluster:
        recovered = write(cluster)
        assert ask(cluster, "PUT", "/a", {"If-Match": f'"{lost}"'}) == 412
    with StoreCluster(tmp_path / "store", 1) as cluster:
        assert (lost, write(cluster)) == (first + 1, recovered + 1)


@pytest.mark.parametrize(("cluster_id", "founding"), [("first", 1), ("first", 2), ("second", 1)])
def test_was_recovered_detects_a_changed_cluster_id_or_a_recreated_group(tmp_path, cluster_id, founding):
    before = SimpleNamespace(cluster_id="first", founding_of=lambda name: 1)
    after = SimpleNamespace(cluster_id=cluster_id, founding_of=lambda name: founding)
    asyncio.run(note_origin(tmp_path, before, "store"))
    assert was_recovered(tmp_path, after, "store") == ((cluster_id, founding) != ("first", 1))


@pytest.mark.slow
def test_restoring_an_empty_backup_invalidates_old_revisions(tmp_path, ctl):
    backup_file.write(tmp_path / "backup", 1, {})
    with StoreCluster(tmp_path / "new", 1) as cluster:
        assert ctl(cluster, "restore", tmp_path / "backup")[0] == 0
        assert ask(cluster, "GET", "/-/watch?from=2") == 410


@pytest.mark.parametrize("seconds", [5, 1_700_000_000, 1_900_000_000, 300_000_000_000])
@pytest.mark.parametrize("known", [18, 1_800_000_000 * 10**6])
def test_later_restore_starts_at_a_higher_revision_at_any_clock_value(monkeypatch, known, seconds):
    clock = iter([seconds * 10**9, (seconds + 10) * 10**9])
    monkeypatch.setattr("examples.raftexample.revisions.time_ns", lambda: next(clock))
    first, second = revision_beyond(known), revision_beyond(known)
    assert known + 10**6 < first < second - 10**6 < 2**53


@pytest.mark.slow
def test_export_holds_one_revision_although_keys_are_deleted_changed_or_added_while_it_streams(tmp_path, ctl, file):
    values = {b"%02d" % number: b"x" * 500_000 for number in range(30)}
    backup_file.write(file, 1, values)
    with StoreCluster(tmp_path, 1) as cluster:
        assert ctl(cluster, "restore", file)[0] == 0
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{cluster.url(1)}/-/export", timeout=30) as stream:
            assert json.loads(stream.readline()) == {"revision": cluster.nodes[1].store.revision, "keys": 30}
            assert ask(cluster, "DELETE", "/29") == 204
            assert ask(cluster, "PUT", "/28") == 204
            assert ask(cluster, "PUT", "/30") == 204
            sent = {line["key"].encode(): line["value"].encode() for line in map(json.loads, stream)}
    assert sent.keys() == values.keys()
    assert set(sent.values()) == {values[b"29"]}


@pytest.mark.slow
def test_backup_gets_all_keys_from_one_export_and_the_client_raises_on_a_truncated_export(
    tmp_path, ctl, file, monkeypatch
):
    async def export(cluster):
        async with Client(cluster.urls()) as client:
            await client.export(1)

    monkeypatch.delattr(Client, "read_all")
    with StoreCluster(tmp_path, 1) as cluster:
        assert ctl(cluster, "restore", file)[0] == 0
        assert ctl(cluster, "backup", tmp_path / "new")[0] == 0
        assert dict(backup_file.read(tmp_path / "new").pairs) == VALUES
        pieces = exports._pieces
        monkeypatch.setattr(exports, "_pieces", lambda *copy: [b"".join(pieces(*copy))[:-5]])
        with pytest.raises(UnavailableError, match="3 of its 4 keys"):
            asyncio.run(export(cluster))
