"""Damage that the load of a snapshot, of a saved state or of a backup must refuse."""

import io
import struct
import zlib
from contextlib import closing

import pytest
from small_snapshots import FILES, GROUP, MEMBERS, archive, assert_whole, in_memory, make

from pyraft.host.backup import ArchiveError, SetWriter, verify_all
from pyraft.host.base.sessions import Sessions
from pyraft.host.snapshots.archive import Archive
from pyraft.host.snapshots.inline import with_files
from pyraft.host.snapshots.saved import decode_saved, encode_host, encode_saved
from pyraft.host.snapshots.store import SnapshotDamagedError, SnapshotStore, snapshots_in
from pyraft.util import native
from raftpb import Snapshot, SnapshotMetadata

pytestmark = pytest.mark.slow


def flipped(data, at):
    return data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]


def damaged_copies(data, but=()):
    """Yield `data` cut at each byte, and with a change in each byte but those in `but`."""
    yield from (data[:at] for at in range(len(data)))
    yield from (flipped(data, at) for at in range(len(data)) if at not in but)


@pytest.mark.parametrize(
    ("old", "new"),
    [(b'"index": 5', b'"index": 6'), (b'"term": 1', b'"term": 2'), (b"   2\n", b"   3\n"), (b"/empty", b"/other")],
    ids=["index", "term", "voter", "file"],
)
def test_changed_manifest_is_refused_although_it_is_valid(tmp_path, old, new):
    snapshot = make(snapshots_in(tmp_path))
    (path,) = tmp_path.rglob("manifest.json")
    path.write_bytes(path.read_bytes().replace(old, new))
    with pytest.raises(SnapshotDamagedError, match="not the one that was written"):
        snapshots_in(tmp_path).open(GROUP, snapshot)


@pytest.mark.parametrize("name", ["manifest.json", "host", "state"])
@pytest.mark.parametrize("damage", ["changed", "cut", "deleted"])
def test_snapshot_with_a_damaged_file_is_refused(tmp_path, name, damage):
    snapshot = make(snapshots_in(tmp_path))
    (path,) = tmp_path.rglob(name)
    if damage == "deleted":
        path.unlink()
    else:
        path.write_bytes(flipped(path.read_bytes(), 0) if damage == "changed" else path.read_bytes()[:-1])
    with pytest.raises(SnapshotDamagedError):
        assert_whole(snapshots_in(tmp_path), snapshot)


def test_block_that_arrives_damaged_is_refused_and_stays_missing():
    with closing(SnapshotStore().receive(GROUP, in_memory().manifest)) as arriving:
        arriving.put(1, FILES["state"])
        for block in damaged_copies(b"sessions"):
            with pytest.raises(ValueError, match="as in the manifest"):
                arriving.put(0, block)
        with pytest.raises(ValueError, match="1 are missing"):
            arriving.finish()


def test_snapshot_is_refused_if_the_volume_of_the_data_directory_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(native, "free_bytes", lambda path: 0 if path.is_relative_to(tmp_path) else 1 << 40)
    with pytest.raises(OSError, match="of the 0 that are free"):
        snapshots_in(tmp_path).receive(GROUP, in_memory().manifest)


def test_file_that_a_snapshot_lacks_is_refused():
    with pytest.raises(KeyError, match="other"):
        in_memory().read("other")


def test_damaged_saved_state_is_refused():
    data = encode_saved(5, MEMBERS, encode_host(3, 4, Sessions(), Sessions()))
    assert decode_saved(data).sessions_made == 3
    for copy in damaged_copies(data, but=range(9, 25)):  # The format has no checksum of the index and the lengths.
        with pytest.raises(ValueError, match=r"something else|has version|wrong checksum"):
            decode_saved(copy)


def test_damaged_snapshot_of_format_2_is_not_converted():
    members, store, metadata = MEMBERS.encode(), SnapshotStore(), SnapshotMetadata(MEMBERS.conf_state, 5, 1)
    body = members + b"sessions" + b"state"
    data = struct.pack(">BIIIQI", 2, zlib.crc32(body), len(members), len(b"sessions"), 0, 0) + body
    with store.open(GROUP, with_files(GROUP, Snapshot(b"host" + data, metadata), store)) as reader:
        assert reader.read("state") == b"state"
    too_long = flipped(data, 9)
    for copy in [too_long, *damaged_copies(data, but=range(5, 25))]:  # The format has no checksum of its numbers.
        with pytest.raises(ValueError, match=r"cut short|has version|wrong checksum"):
            with_files(GROUP, Snapshot(b"host" + copy, metadata), store)


@pytest.mark.parametrize("content", [b"sessions", FILES["state"]], ids=["host", "state"])
def test_archive_with_a_changed_or_cut_file_is_refused(content):
    data = archive()
    at = data.rindex(content)
    for copy in (flipped(data, at), data[: at + 1], data[: at - 512]):
        with pytest.raises(ArchiveError):
            list(Archive(io.BytesIO(copy)).blocks())


@pytest.mark.parametrize(
    ("other", "is_listed", "problem"),
    [
        (("b", 6, "old"), True, "is not the file in contents.json"),
        (("b", 5, "other"), False, "different clusters"),
        (("a", 5, "old"), False, "the same group"),
    ],
)
def test_backup_set_with_a_whole_archive_from_elsewhere_is_refused(tmp_path, other, is_listed, problem):
    writer = SetWriter(tmp_path)
    for group in "ab":
        writer.path(group).write_bytes(archive(group))
    if is_listed:
        writer.finish(["a", "b"])
    (tmp_path / "b.backup").write_bytes(archive(*other))
    with pytest.raises(ArchiveError, match=problem):
        verify_all(tmp_path, unlisted=True)
