"""`RocksStateMachine`: reading and saving key-value pairs, captures, and installing snapshots."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

pytest.importorskip("rocksdict", reason="the extra rocksdb is not installed")

from pyraft.host.durable_rocksdb import Pairs, RocksStateMachine
from pyraft.host.machine import Request
from pyraft.host.membership import Members
from pyraft.host.snapshots.store import SnapshotStore
from raftpb import Snapshot, SnapshotMetadata


class Texts(RocksStateMachine):
    """A request is a key, and a value if the key is to have one."""

    def apply_request(self, pairs: Pairs, request: Request) -> bytes:
        key, equals, value = request.data.partition(b"=")
        if equals:
            pairs.put(key, value)
        else:
            pairs.delete(key)
        return b""


def written(texts: Texts, capture: object, index: int) -> tuple[SnapshotStore, Snapshot]:
    """A snapshot of what was captured, as the host makes it in another thread."""
    store = SnapshotStore()
    writer = store.begin(1)
    capture.write(writer)  # type: ignore[attr-defined]
    return store, writer.finish(SnapshotMetadata(index=index, term=1), Members(), b"", has_machine=True)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_pairs_match_a_dict_and_captures_ignore_later_changes(tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    texts = Texts(tmp_path / "texts")
    model: dict[bytes, bytes] = {}
    saved: dict[bytes, bytes] = {}
    captures = []
    for index in range(1, 300):
        step = random.choices(["put", "delete", "save", "sync", "capture"], [6, 3, 2, 0.3, 0.1])[0]
        key = b"%d" % random.randrange(30)
        if step == "put":
            model[key] = b"%d" % index
            texts.apply([Request(index, 1, key + b"=%d" % index)])
        elif step == "delete":
            model.pop(key, None)
            texts.apply([Request(index, 1, key)])
        elif step == "sync":
            texts.sync()
        else:
            texts.save(b"%d" % index)
            saved = model.copy()
            if step == "capture":
                captures.append((texts.capture(), saved, index))
        first, end = sorted((b"%d" % random.randrange(30), b"%d" % random.randrange(30)))
        assert texts.pairs.get(key) == model.get(key)
        assert list(texts.pairs.items()) == sorted(model.items())
        assert list(texts.pairs.items(first, end)) == sorted(pair for pair in model.items() if first <= pair[0] < end)
    assert captures
    for number, (capture, expected, index) in enumerate(captures):
        store, snapshot = written(texts, capture, index)
        capture.close()
        other = Texts(tmp_path / f"other {number}")
        with store.open(1, snapshot) as reader:
            reader.saved = b"of the snapshot"
            other.install_files(reader)
        assert (dict(other.pairs.items()), other.saved()) == (expected, b"of the snapshot")
        other.close()
    texts.close()
    again = Texts(tmp_path / "texts")
    assert dict(again.pairs.items()) == saved
    again.close()


def test_write_saved_while_a_snapshot_is_taken_reaches_rocksdb_on_sync_and_stays_out_of_the_snapshot(
    tmp_path: Path,
) -> None:
    texts = Texts(tmp_path / "texts")
    texts.save(b"1")
    capture = texts.capture()
    texts.apply([Request(2, 1, b"a=1")])
    texts.save(b"2")
    texts.sync()
    assert texts.pairs._database.get(b"pa") == b"1"
    store, snapshot = written(texts, capture, 1)
    with store.open(1, snapshot) as reader:
        other = Texts(tmp_path / "other")
        other.install_files(reader)
    assert other.pairs.get(b"a") is None
    for one in (texts, other):
        one.close()


def test_snapshot_abandoned_before_it_is_written_delays_no_save_and_leaves_no_files(tmp_path: Path) -> None:
    texts = Texts(tmp_path / "texts")
    texts.capture().close()
    texts.apply([Request(1, 1, b"a=1")])
    texts.save(b"1")
    assert texts.pairs._changes == {}
    assert [path.name for path in (tmp_path / "texts").iterdir()] == ["state-0"]
    texts.close()


def test_failed_checkpoint_fails_the_snapshot_and_leaves_the_state_writable(tmp_path: Path) -> None:
    texts = Texts(tmp_path / "texts")
    capture = texts.capture()
    (tmp_path / "texts" / "snapshot-1").mkdir()  # which the database refuses
    with pytest.raises(OSError, match="no checkpoint"):
        written(texts, capture, 1)
    texts.apply([Request(1, 1, b"a=1")])
    texts.save(b"1")
    texts.sync()
    texts.close()


def test_install_refuses_a_non_rocksdb_snapshot_and_keeps_the_old_state(tmp_path: Path) -> None:
    texts = Texts(tmp_path / "texts")
    texts.apply([Request(1, 1, b"a=1")])
    texts.save(b"1")
    store = SnapshotStore()
    writer = store.begin(1)
    with writer.open("state.db") as file:
        file.write(b"something else")
    snapshot = writer.finish(SnapshotMetadata(index=1, term=1), Members(), b"", has_machine=True)
    with store.open(1, snapshot) as reader, pytest.raises(ValueError, match="expected a snapshot of a RocksDB"):
        texts.install_files(reader)
    assert texts.pairs.get(b"a") == b"1"
    texts.close()
