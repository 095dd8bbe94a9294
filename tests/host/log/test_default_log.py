"""The default log kind: an existing data directory keeps its kind, and a new one gets a segment log."""

import shutil
from importlib.util import find_spec
from pathlib import Path

import pytest
from host_cluster import Notebook
from real_hosts import Cluster, run

from pyraft.disk.directory import kind_of
from pyraft.host import DataDirectoryError, HostOptions, backup
from pyraft.host.__main__ import main as pyraft
from pyraft.host.conversion import first_members, write_directory, write_groups
from pyraft.service import Settings

ROCKSDB = pytest.param("rocksdb", marks=pytest.mark.skipif(not find_spec("rocksdict"), reason="needs rocksdict"))
FOUNDERS = {1: "127.0.0.1:1"}


def add_line(nodes: Cluster, **options: str) -> int:
    """Start the node, write a line and a backup, and stop it; return how many lines it has."""

    async def scenario() -> None:
        try:
            await nodes.start(1, "main", **options)
            await nodes.group(1).propose(b"line")
            (nodes.directory / "backup.tar").write_bytes(b"".join([part async for part in nodes.group(1).backup()]))
        finally:
            await nodes.close()
            nodes.hosts.clear()

    run(scenario())
    return len(nodes.notebooks[1, "main"].lines)


@pytest.fixture
def nodes(tmp_path: Path) -> Cluster:
    return Cluster(tmp_path, size=1)


@pytest.mark.slow
@pytest.mark.parametrize("exists", [False, True])
def test_a_new_data_directory_gets_a_segment_log(nodes: Cluster, tmp_path: Path, exists: bool) -> None:
    if exists:
        (tmp_path / "1").mkdir()
    add_line(nodes)
    assert kind_of(tmp_path / "1") == "segments"
    assert not (tmp_path / "1" / "raft.db").exists()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sqlite", "segments", ROCKSDB])
def test_an_existing_data_directory_keeps_its_log_kind(nodes: Cluster, tmp_path: Path, kind: str) -> None:
    add_line(nodes, log=kind)
    assert add_line(nodes) == 2
    assert kind_of(tmp_path / "1") == kind


@pytest.mark.slow
def test_a_log_option_that_differs_from_the_stored_log_kind_is_refused(nodes: Cluster) -> None:
    add_line(nodes)
    with pytest.raises(DataDirectoryError, match="holds a log of the kind segments, and sqlite was asked for"):
        add_line(nodes, log="sqlite")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["segments", ROCKSDB])
def test_log_backend_is_detected_from_the_data_if_the_file_that_names_the_backend_is_lost(
    nodes: Cluster, tmp_path: Path, kind: str
) -> None:
    add_line(nodes, log=kind)
    (tmp_path / "1" / "raft.kind").unlink()
    assert add_line(nodes) == 2
    assert kind_of(tmp_path / "1") == kind


@pytest.mark.slow
def test_a_directory_that_lost_its_sqlite_database_is_refused(nodes: Cluster, tmp_path: Path) -> None:
    add_line(nodes, log="sqlite")
    (tmp_path / "1" / "raft.db").unlink()
    with pytest.raises(DataDirectoryError, match=r"raft\.db: is missing or empty"):
        add_line(nodes)
    assert not (tmp_path / "1" / "raft.kind").exists()


@pytest.mark.slow
def test_a_directory_that_lost_its_segments_is_refused(nodes: Cluster, tmp_path: Path) -> None:
    add_line(nodes)
    shutil.rmtree(tmp_path / "1" / "raft.segments")
    with pytest.raises(DataDirectoryError, match=r"raft\.segments: is missing or empty"):
        add_line(nodes)


def test_data_dir_that_is_a_regular_file_raises_data_directory_error(nodes: Cluster, tmp_path: Path) -> None:
    (tmp_path / "1").touch()
    with pytest.raises(DataDirectoryError, match="cannot be used"):
        add_line(nodes)


@pytest.mark.slow
def test_restore_writes_a_segment_log_unless_another_kind_is_chosen(nodes: Cluster, tmp_path: Path, capsys) -> None:
    add_line(nodes, log="sqlite")
    archive = tmp_path / "backup.tar"
    backup.restore(archive, tmp_path / "called", cluster="new", node=1, founders=FOUNDERS)
    for name, *more in (["typed"], ["chosen", "--log", "sqlite"]):
        words = ["restore", str(archive), str(tmp_path / name), "--name", "new", "--node", "1", *more]
        assert pyraft([*words, "1=127.0.0.1:1"]) == 0
        assert " of cluster new, " in capsys.readouterr().out
    assert [kind_of(tmp_path / name) for name in ("called", "typed", "chosen")] == ["segments", "segments", "sqlite"]


def test_write_directory_and_write_groups_create_a_segment_log(tmp_path: Path) -> None:
    names = {"cluster": "new", "cluster_id": "0" * 32, "group": "main"}
    write_directory(tmp_path / "one", Notebook(), first_members(FOUNDERS, [1]), **names, node=1, index=5, term=2)
    options = HostOptions(cluster="new", node=1, founders=FOUNDERS, data_dir=tmp_path / "all")
    write_groups(options, {"main": (Notebook(), [1])}, cluster_id="0" * 32)
    assert [kind_of(tmp_path / name) for name in ("one", "all")] == ["segments"] * 2


def test_service_settings_leave_the_log_kind_unset_unless_the_environment_sets_it() -> None:
    assert Settings.from_env({}).host_options().log == ""
    assert Settings.from_env({"PYRAFT_LOG": "sqlite"}).host_options().log == "sqlite"
