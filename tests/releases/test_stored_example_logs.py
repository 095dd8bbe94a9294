"""The files that a release's `OneFileLog` and `FileStorage` have written open whole in today's examples."""

from contextlib import closing
from pathlib import Path

import pytest
from released_code import V0_2, V0_16, cases_since, run

from examples.file_storage import FileStorage
from examples.one_file_log import OneFileLog
from pyraft import NO_LIMIT
from pyraft.disk.interface import GroupRecord
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).parent / "programs" / "example_logs.py"
MEMBERS = ConfState((1, 2, 3), (4,), (1, 2, 5), (5,), True)
TERMS = {index: 2 if index < 15 else 3 for index in range(8, 21)}
CONTENTS = (
    (HardState(2**40, 2**63 - 1, 17), MEMBERS),
    Snapshot(bytes(range(256)), SnapshotMetadata(MEMBERS, 9, 2)),
    2,
    [Entry(EntryType(index % 3), term, index, bytes([term, index]) * index) for index, term in TERMS.items()],
)


def contents(log):
    first, last = log.first_index(), log.last_index()
    return log.initial_state(), log.snapshot(), log.term(first - 1), log.entries(first, last + 1, NO_LIMIT)


@pytest.mark.parametrize("release", cases_since(V0_2, always=[V0_2]))
def test_one_file_log_of_a_release_keeps_its_identity_groups_nodes_and_entries(tmp_path, release):
    directory = int(run(release, PROGRAM, "OneFileLog", tmp_path))
    for incarnation in (3, 4):  # The first opening rewrites the file.
        with closing(OneFileLog(tmp_path, cluster="größe", cluster_id="", node=3)) as log:
            identity = log.identity
            assert (identity.cluster, identity.cluster_id, identity.node) == ("größe", "the id", 3)
            assert (identity.directory, identity.incarnation) == (directory, incarnation)
            assert dict(log.groups) == {1: GroupRecord(1, "kept", 77), 2: GroupRecord(2, "gone", 78, True)}
            assert (log.nodes, contents(log.load(1))) == ("late", CONTENTS)


@pytest.mark.parametrize("release", cases_since(V0_16, always=[V0_16]))
def test_file_storage_of_a_release_keeps_its_hard_state_snapshot_and_entries(tmp_path, release):
    run(release, PROGRAM, "FileStorage", tmp_path)
    for _ in range(2):  # The first opening rewrites the file.
        with closing(FileStorage(tmp_path)) as log:
            assert contents(log) == CONTENTS
