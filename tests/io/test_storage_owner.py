"""A SqliteStorage knows the node and the group that it belongs to."""

import pytest

from pyraft.io import SqliteStorage, StorageMismatchError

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
