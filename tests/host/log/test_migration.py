"""Migration between log kinds: all data is copied, and the old log stays valid until the copy is complete."""

from collections.abc import Iterator
from contextlib import closing
from itertools import permutations
from pathlib import Path

import pytest
from disk_setup import LOG, contents, entries, group, scratch, snapshot, write_all

from pyraft.disk.directory import DataDirectoryError, kind_of
from pyraft.disk.interface import GroupRecord, NodesRecord, Write
from pyraft.disk.transaction import CheckedStore
from pyraft.host.__main__ import main
from pyraft.host.log import migration
from pyraft.host.log.kinds import find_kind
from pyraft.host.log.migration import migrate
from raftpb import HardState

WRITES = [
    LOG,
    Write(2, entries(1, 40), HardState(1, 0, 40)),
    Write(2, snapshot=snapshot(30), compact_to=20),
    Write(3, snapshot=snapshot(7, term=2), hard_state=HardState(3, 0, 7)),
    Write(3, entries(8, 9, term=3)),
]
KINDS = ["sqlite", "segments", "rocksdb"]


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


def open_kind(kind: str, directory: Path) -> CheckedStore:
    try:
        return find_kind(kind).open(directory, cluster="cluster", cluster_id="id", node=1)
    except ValueError as error:
        pytest.skip(str(error))


def found(kind: str, directory: Path) -> tuple[object, ...]:
    with closing(find_kind(kind).open_offline(directory)) as store:
        return store.identity, store.nodes, store.groups, contents(store)


@pytest.mark.slow
@pytest.mark.parametrize(("source", "target"), list(permutations(KINDS, 2)))
def test_migrate_copies_identity_nodes_groups_and_entries_to_the_new_log(
    tmp_path: Path, source: str, target: str
) -> None:
    open_kind(target, tmp_path / "other").close()
    with closing(open_kind(source, tmp_path / "node")) as store:
        write_all(store, WRITES)
        store.commit([group(4), GroupRecord(5, "group 5", 7, is_destroyed=True), NodesRecord("1 a:1")])
    before = found(source, tmp_path / "node")
    done = migrate(tmp_path / "node", source, target)
    assert (done.groups, done.entries) == (5, 10 + 20 + 2)
    assert found(target, tmp_path / "node") == before
    with pytest.raises(DataDirectoryError, match=f"holds a log of the kind {target}, and {source} was asked for"):
        open_kind(source, tmp_path / "node")
    with closing(open_kind(target, tmp_path / "node")) as store:
        store.commit([Write(1, entries(11, 11, term=3))])
    assert migrate(tmp_path / "node", target, source).entries == 33


STEPS = {
    "copying": "_copy",
    "comparing": "_digest",
    "naming the files": "sync_directory",
    "the mark": "reset_mark",
    "the kind": "set_kind",
}


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("step", STEPS)
def test_a_migration_interrupted_at_any_step_leaves_a_complete_log_and_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str, when: str
) -> None:
    with closing(open_kind("sqlite", tmp_path)) as store:
        write_all(store, WRITES)
    before = found("sqlite", tmp_path)
    function = getattr(migration, STEPS[step])

    def crash(*arguments: object) -> None:
        if when == "after":
            function(*arguments)
        raise OSError(28, "no space")

    with monkeypatch.context() as patch:
        patch.setattr(migration, STEPS[step], crash)
        with pytest.raises(OSError, match="no space"):
            migrate(tmp_path, "sqlite", "segments")
    kind = "segments" if (step, when) == ("the kind", "after") else "sqlite"
    assert kind_of(tmp_path) == kind
    assert found(kind, tmp_path) == before
    assert migrate(tmp_path, "sqlite", "segments").entries == 32
    assert found("segments", tmp_path) == before
    assert not [path.name for path in tmp_path.iterdir() if path.name.startswith(("raft.db", "migration"))]


def test_migrate_log_command_reports_the_copy_and_refuses_a_second_run(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with closing(open_kind("sqlite", tmp_path)) as store:
        write_all(store, WRITES)
    arguments = ["migrate-log", "--from", "sqlite", "--to", "segments", str(tmp_path)]
    assert main(arguments) == 0
    assert "copied 3 groups with 32 entries; digest of both logs: " in capsys.readouterr().out
    assert main(arguments) == 1
    assert "holds a log of the kind segments. Expected a log of the kind sqlite" in capsys.readouterr().err
    assert main(["show", str(tmp_path)]) == 0
    assert "node 1, started 1 times" in capsys.readouterr().out


def test_migrate_refuses_a_directory_in_use(tmp_path: Path) -> None:
    with closing(open_kind("sqlite", tmp_path)), pytest.raises(DataDirectoryError, match="is locked by process"):
        migrate(tmp_path, "sqlite", "segments")
