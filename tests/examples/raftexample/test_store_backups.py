"""`ctl backup` and `raftexample restore`: a file is whole or refused, and no revision is used twice."""

from __future__ import annotations

import asyncio
import json
import random
import urllib.request
from urllib.error import HTTPError

import pytest
from store_cluster import StoreCluster
from store_node import announce_only

from examples.raftexample.__main__ import main as raftexample
from examples.raftexample.api import exports
from examples.raftexample.client import Client, UnavailableError
from examples.raftexample.ctl import backup_file, main
from examples.raftexample.ctl.backup_file import NO_LEASES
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


def restore(file, directory):
    """Restore the only member of `StoreCluster(directory, 1)`."""
    assert raftexample(["restore", str(file), "--data-dir", str(directory / "node-1")]) == 0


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
            assert backup_file.read(file) == (sorted(VALUES.items()), 18, NO_LEASES), data
        except InputError:
            refused += 1
    assert refused > 0.8 * len(damaged)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_backup_saved_with_another_encoding_and_crlf_still_verifies(file, encoding):
    lines = [json.dumps(json.loads(line), ensure_ascii=False) for line in file.read_text().splitlines()]
    file.write_bytes("\r\n".join([*lines, "", " "]).encode(encoding))
    assert backup_file.read(file) == (sorted(VALUES.items()), 18, NO_LEASES)


def test_backup_lines_keep_the_key_and_value_fields_of_version_1(file):
    lines = map(json.loads, file.read_text().splitlines())
    assert [(line["key"], line["value"]) for line in lines][::2] == [("a", "pay 1000"), ("d", "")]


def test_backup_of_an_empty_store_reads_back_with_its_revision(file):
    backup_file.write(file, 7, {})
    assert backup_file.read(file) == ([], 7, NO_LEASES)


def test_failed_backup_keeps_the_previous_backup_file(file, monkeypatch):
    def fail(_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("os.fsync", fail)
    with pytest.raises(OSError, match=r"No space left.*backup'"):
        backup_file.write(file, 19, {})
    assert list(file.parent.iterdir()) == [file]
    assert backup_file.read(file).revision == 18


@pytest.mark.long
@pytest.mark.parametrize("is_first_version", [False, True])
def test_restored_store_rejects_revisions_of_the_old_store(tmp_path, ctl, capsys, is_first_version):
    """A backup is restored into a new cluster, while clients may still hold revisions from the original cluster or from
    an earlier restore. Conditional writes and watches that use such a revision must fail.
    """
    file = tmp_path / "backup"
    with StoreCluster(tmp_path / "old", 1) as old:
        assert ctl(old, "put", "balance", "1")[0] == 0
        assert ctl(old, "backup", file) == (0, "1 keys, as of revision 2\n")
        assert ctl(old, "put", "balance", "lost") == (0, "revision 3\n")
    if is_first_version:
        file.write_text('{"key": "balance", "value": "1"}\n')
    known = 3
    for name in ("new", "newer"):
        restore(file, tmp_path / name)
        assert ("cannot be checked" in capsys.readouterr().err) == is_first_version
        with StoreCluster(tmp_path / name, 1) as new:
            assert ctl(new, "get", "balance") == (0, "1\n")
            assert ask(new, "PUT", "/balance") == 204
            assert ask(new, "PUT", "/balance", {"If-Match": f'"{known}"'}) == 412
            assert ask(new, "GET", f"/-/watch?from={known + 1}") == 410
            assert known < new.nodes[1].store.revision < 1 << 53
            known = new.nodes[1].store.revision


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
@pytest.mark.parametrize("groups", [None, ["store"]], ids=["new cluster id", "new founding"])
@pytest.mark.parametrize("format", [formats.OLDEST, formats.COMMON])
def test_revision_jumps_past_lost_writes_only_on_the_first_start_after_disaster_recovery(
    tmp_path, ctl, monkeypatch, format, groups
):
    """The oldest format stands for a survivor whose writes came before the leader's entry that raises it."""

    def write(cluster):
        return json.loads(ctl(cluster, "--json", "put", "a", "1")[1])["revision"]

    with monkeypatch.context() as patch:
        announce_only(patch, format)
        with StoreCluster(tmp_path / "store", 3) as cluster:
            first = write(cluster)
            assert cluster.nodes[1].store.format == format
            cluster.stop(1)
            lost = write(cluster)
    recover(tmp_path / "store" / "node-1", groups=groups)
    with StoreCluster(tmp_path / "store", 1) as cluster:
        recovered = write(cluster)
        assert ask(cluster, "PUT", "/a", {"If-Match": f'"{lost}"'}) == 412
    with StoreCluster(tmp_path / "store", 1) as cluster:
        assert (lost, write(cluster)) == (first + 1, recovered + 1)


@pytest.mark.slow
def test_restored_node_that_died_before_it_noted_its_start_skips_revisions_again_only_after_a_recovery(tmp_path, file):
    def revision_after_start():
        (tmp_path / "node-1" / "store-origin").write_bytes(marker)
        with StoreCluster(tmp_path, 1) as cluster:
            return cluster.nodes[1].store.revision

    restore(file, tmp_path)
    marker = (tmp_path / "node-1" / "store-origin").read_bytes()
    first, second = revision_after_start(), revision_after_start()
    recover(tmp_path / "node-1")
    assert 10**9 < first == second < revision_after_start()


@pytest.mark.slow
def test_restoring_an_empty_backup_invalidates_old_revisions(tmp_path):
    backup_file.write(tmp_path / "backup", 1, {})
    restore(tmp_path / "backup", tmp_path)
    with StoreCluster(tmp_path, 1) as cluster:
        assert ask(cluster, "GET", "/-/watch?from=2") == 410


@pytest.mark.parametrize("seconds", [5, 1_700_000_000, 1_900_000_000, 300_000_000_000])
@pytest.mark.parametrize("known", [18, 1_800_000_000 * 10**6])
def test_later_restore_starts_at_a_higher_revision_at_any_clock_value(monkeypatch, known, seconds):
    clock = iter([seconds * 10**9, (seconds + 10) * 10**9])
    monkeypatch.setattr("examples.raftexample.revisions.time_ns", lambda: next(clock))
    first, second = revision_beyond(known), revision_beyond(known)
    assert known + 10**6 < first < second - 10**6 < 2**53


@pytest.mark.slow
def test_export_holds_one_revision_although_keys_are_deleted_changed_or_added_while_it_streams(tmp_path, file):
    values = {b"%02d" % number: b"x" * 500_000 for number in range(30)}
    backup_file.write(file, 1, values)
    restore(file, tmp_path)
    with StoreCluster(tmp_path, 1) as cluster:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{cluster.url(1)}/-/export", timeout=30) as stream:
            head = json.loads(stream.readline())
            assert (head["revision"], head["keys"]) == (cluster.nodes[1].store.revision, 30)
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

    restore(file, tmp_path)
    with StoreCluster(tmp_path, 1) as cluster:
        assert ctl(cluster, "backup", tmp_path / "new")[0] == 0
        assert dict(backup_file.read(tmp_path / "new").pairs) == VALUES
        pieces = exports._pieces
        monkeypatch.setattr(exports, "_pieces", lambda *copy: [b"".join(pieces(*copy))[:-5]])
        with pytest.raises(UnavailableError, match="3 of its 4 keys"):
            asyncio.run(export(cluster))


@pytest.mark.slow
@pytest.mark.parametrize(("writes", "has_id"), [(1, True), (9, True), (1, False)])
def test_backup_of_a_store_that_has_begun_anew_keeps_the_earlier_file_once(tmp_path, ctl, caplog, writes, has_id):
    (folder := tmp_path / "backups").mkdir()
    with StoreCluster(tmp_path / "lost", 1) as cluster:
        for key in "abc":
            ctl(cluster, "put", key, "good")
        assert ctl(cluster, "backup", folder / "file")[0] == 0
    if not has_id:
        pairs, revision, _ = backup_file.read(folder / "file")
        backup_file.write(folder / "file", revision, dict(pairs))
    good = (folder / "file").read_bytes()
    with StoreCluster(tmp_path / "empty", 1) as cluster:
        for _ in range(writes):
            ctl(cluster, "put", "new", "1")
        assert [ctl(cluster, "backup", folder / "file")[0] for _ in range(2)] == [0, 0]
    assert sorted(path.name for path in folder.iterdir()) == ["file", "file.1.old"]
    assert ((folder / "file.1.old").read_bytes(), backup_file.read(folder / "file").pairs) == (good, [(b"new", b"1")])
    assert caplog.text.count("is kept as file.1.old") == 1


@pytest.mark.parametrize(("first", "second"), [("id", "id"), ("id", "id-mark"), ("", "id-mark")])
def test_backups_of_one_store_leave_one_file_even_if_the_older_one_ends_last(tmp_path, first, second):
    backup_file.write(file := tmp_path / "file", 5, VALUES, store=first)
    earlier = backup_file.origin_of(file)
    for revision in (7, 6):
        backup_file.write(file, revision, VALUES, store=second, earlier=earlier)
    assert (list(tmp_path.iterdir()), backup_file.origin_of(file)) == ([file], (second, 6))


@pytest.mark.parametrize("data", [b"", b"\xff\0", b"[]", b'{"backup": 1}', b'{"backup": {"revision": "9"}}', b"{"])
def test_file_that_is_no_backup_has_no_origin(tmp_path, data):
    (tmp_path / "file").write_bytes(data)
    assert backup_file.origin_of(tmp_path / "file") is None


def test_backup_keeps_its_origin_in_another_encoding(file):
    file.write_text(file.read_text(), "utf-16")
    assert backup_file.origin_of(file) == ("", 18)
