"""Offline access to the data directory of a stopped node, with `describe` and `changing`."""

import os
import sqlite3
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from disk_setup import CONF, LOG, entries, group, killed, open_log, reopened, scratch, snapshot, write_all
from stopped_nodes import GroupDescription, describe

from pyraft.disk.directory import DataDirectory, DataDirectoryError
from pyraft.disk.interface import GroupRecord, NodesRecord, Write
from pyraft.host.errors import LogError
from pyraft.host.log.offline import changing
from raftpb.message import ConfState, HardState

RECORDS = [Write(2, entries(1, 8), HardState(1, 0, 8)), Write(2, snapshot=snapshot(6), compact_to=4)]
DESTROYED = GroupRecord(3, "group 3", 7, is_destroyed=True)


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


@pytest.fixture(params=["closed", "killed"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """The directory of a node that was closed, or killed."""
    with closing(open_log(tmp_path / "closed")) as log:
        write_all(log, [LOG, *RECORDS])
        log.commit([DESTROYED, NodesRecord("1 a:1")])
        killed(tmp_path / "closed", tmp_path / "killed")
    return tmp_path / str(request.param)


def files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "raft.lock"}


# -- describe


def test_describe_reports_identity_nodes_and_groups_and_changes_no_file(node: Path) -> None:
    before = files(node)
    for _ in range(2):
        found = describe(node)
        assert found.place == node / "raft.db"
        assert (found.identity.node, found.identity.cluster, found.identity.incarnation) == (1, "cluster", 1)
        assert found.nodes == "1 a:1"
        assert found.groups == (
            GroupDescription(group(1), term=3, vote=2, commit=5, first=1, last=10, snapshot=0, members=ConfState()),
            GroupDescription(group(2), term=1, vote=0, commit=8, first=5, last=8, snapshot=6, members=CONF),
            GroupDescription(DESTROYED, 0, 0, 0, 0, 0, 0, ConfState()),
        )
        assert files(node) == before


def set_nodes(directory: Path, text: str = "1 b:1") -> None:
    with changing(directory) as log, log.transaction(sync=True) as transaction:
        transaction.nodes = text


TOOLS: dict[str, Callable[[Path], object]] = {"describe": describe, "changing": set_nodes}


@pytest.mark.parametrize("tool", TOOLS.values(), ids=TOOLS)
def test_a_directory_in_use_is_refused_with_the_pid_of_the_lock_holder(
    tmp_path: Path, tool: Callable[[Path], object]
) -> None:
    with closing(open_log(tmp_path)) as log:
        with pytest.raises(DataDirectoryError, match=f"is locked by process {os.getpid()}. This process"):
            tool(tmp_path)
        (tmp_path / "raft.lock").unlink()
        with pytest.raises(DataDirectoryError, match=r"is locked by another process"):
            tool(tmp_path)
        log.commit([group(1)])


@pytest.mark.parametrize("tool", TOOLS.values(), ids=TOOLS)
def test_an_empty_or_missing_directory_is_refused_and_nothing_is_created(
    tmp_path: Path, tool: Callable[[Path], object]
) -> None:
    for path in (tmp_path, tmp_path / "missing"):
        with pytest.raises(DataDirectoryError, match="holds no data of a node"):
            tool(path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("tool", TOOLS.values(), ids=TOOLS)
def test_a_directory_that_lacks_acknowledged_transactions_is_refused(
    node: Path, tool: Callable[[Path], object]
) -> None:
    with (node / "raft.mark").open("r+b") as file:
        number = (99).to_bytes(8, "big")
        file.write(number + zlib.crc32(number).to_bytes(4, "big"))
    with pytest.raises(DataDirectoryError, match="but 99 were acknowledged"):
        tool(node)


@pytest.mark.parametrize("tool", TOOLS.values(), ids=TOOLS)
def test_a_directory_from_an_interrupted_first_start_is_refused_as_never_written(
    tmp_path: Path, tool: Callable[[Path], object]
) -> None:
    with closing(DataDirectory(tmp_path, "sqlite")) as directory:
        directory.open_mark()
        with closing(sqlite3.connect(directory.database)) as connection:
            connection.execute("PRAGMA journal_mode=WAL")
    with pytest.raises(DataDirectoryError, match="nothing was ever written to it"):
        tool(tmp_path)


# -- changing


def test_editing_a_data_directory_offline_does_not_increment_its_count_of_node_starts(node: Path) -> None:
    before = reopened(killed(node, node.with_name("copy")))
    set_nodes(node, "1 b:1")
    assert describe(node).nodes == "1 b:1"
    assert describe(node).identity.incarnation == 1
    assert reopened(node) == before


def test_an_offline_change_on_a_full_disk_raises_log_error(node: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    space = iter(["for the opening"])

    def set_mark(self: DataDirectory, sequence: int) -> None:
        if next(space, None) is None:
            raise OSError(28, "no space")

    monkeypatch.setattr(DataDirectory, "set_mark", set_mark)
    with pytest.raises(LogError, match=r"raft\.db: .*no space"):
        set_nodes(node, "1 b:1")


def test_offline_commit_with_an_invalid_hard_state_is_refused_and_stores_nothing(node: Path) -> None:
    before = describe(node)
    with pytest.raises(ValueError, match="would take back"), changing(node) as log:
        log.commit([NodesRecord("1 b:1"), Write(1, hard_state=HardState(3, 1, 5))])
    assert describe(node) == before
