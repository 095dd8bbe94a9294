"""A SqliteStorage knows the node and the group that it belongs to."""

import pytest

from pyraft import Config, RawNode
from pyraft.io import SqliteStorage, StorageMismatchError
from rafttest.record import RecordingNode

OTHERS = pytest.mark.parametrize("other", [(3, "orders"), (2**64 - 1, "users")])


@pytest.fixture
def path(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        log.claim(3, "users")
    return tmp_path / "log"


@OTHERS
def test_storage_that_is_not_strict_logs_an_error_at_each_claim_of_another_node_or_group(path, other, caplog):
    for claimant in (other, other, (3, "users")):
        with SqliteStorage(path, strict=False) as log:
            log.claim(*claimant)
    assert [record.levelname for record in caplog.records] == ["ERROR", "ERROR"]
    assert f"node 3 of group 'users', but is used by node {other[0]} of group '{other[1]}'" in caplog.messages[1]


@OTHERS
def test_storage_rejects_a_different_owner_unless_claimed_with_replace(path, other):
    with SqliteStorage(path) as log:
        before = {file: file.read_bytes() for file in path.parent.iterdir()}
        with pytest.raises(StorageMismatchError, match="replace=True"):
            log.claim(*other)
        assert {file: file.read_bytes() for file in path.parent.iterdir()} == before
        log.claim(*other, replace=True)
        log.claim(*other)
    with SqliteStorage(path) as log:
        log.claim(*other)
        with pytest.raises(StorageMismatchError):
            log.claim(3, "users")


@pytest.mark.parametrize("claimant", [(0, "users"), (-1, "users"), ("3", "users"), (3, ""), (3, b"x"), (3, "\ud800")])
def test_invalid_claim_is_refused_and_keeps_the_owner(path, claimant):
    with SqliteStorage(path) as log:
        with pytest.raises((TypeError, ValueError)):
            log.claim(*claimant, replace=True)
        log.claim(3, "users")


def test_first_ready_claims_the_file_for_its_node_and_a_later_claim_adds_the_group(tmp_path):
    with SqliteStorage(tmp_path / "log", create=True) as log:
        RawNode(Config(id=3, storage=log)).ready()
    with SqliteStorage(tmp_path / "log") as log:
        with pytest.raises(StorageMismatchError, match="belongs to node 3, but"):
            log.claim(2, "users")
        log.claim(3, "users")
        RawNode(Config(id=3, storage=log)).ready()
        with pytest.raises(StorageMismatchError, match="group 'users'"):
            log.claim(3, "orders")


@pytest.mark.parametrize("is_recorded", [False, True])
def test_node_returns_no_ready_on_the_file_of_another_until_that_is_claimed_on_purpose(path, is_recorded):
    with SqliteStorage(path) as log:
        config = Config(id=2, storage=log)
        node = RecordingNode(config, path.parent / "recording") if is_recorded else RawNode(config)
        for _ in range(2):
            with pytest.raises(StorageMismatchError, match=r"used by node 2\..*claim\(2, GROUP, replace=True\)"):
                node.ready()
        log.claim(2, "users", replace=True)
        assert node.ready().messages == []
        if is_recorded:
            node.close()


def test_without_guard_ready_a_node_runs_on_any_file(path):
    with SqliteStorage(path) as log:
        assert RawNode(Config(id=2, storage=log, guard_ready=False)).ready().messages == []
