"""The manual allows only what this test exploits. A new permission goes into `lax_loop.py` or `lax_disk.py`, and a
withdrawn one stays here as a planted mistake. `LAX_SEEDS=2000` runs more seeds.
"""

import os

import pytest
from lax_disk import Log
from lax_group import Group
from lax_loop import APPROVED, FOUNDERS, Member

from pyraft import ConfChangeError, StorageError
from raftpb import HardState

SEEDS = range(int(os.environ.get("LAX_SEEDS", "75")))


@pytest.mark.histories
@pytest.mark.parametrize("seed", SEEDS)
def test_replicas_agree_keep_what_they_acknowledged_and_come_to_rest(seed):
    Group(seed, like_etcd=seed % 11 < 3).run()


class LogWithSeparateHardState(Log):
    """The hard state can reach the disk before its entries, so a start lowers a commit index beyond the last entry."""

    def save(self, ready):
        if self.replaces_entries(ready):
            self.disk.hard_state = ready.hard_state or self.disk.hard_state
        super().save(ready)

    def open(self):
        super().open()
        found = self.hard_state
        self.disk.hard_state = HardState(found.term, found.vote, min(found.commit, self.last_index()))
        self.memory.set_hard_state(self.disk.hard_state)


class SplitsReadys(Member):
    log_class = LogWithSeparateHardState


class SyncsOnlyAfterItsSnapshot(Member):
    def snapshot_and_compact(self):
        self.log.create_snapshot(*self.node.applied_state(), self.data)
        self.log.sync()
        self.log.compact(self.applied)


class WaitsOnlyForEarlierWrites(Member):
    """After a restart, `Config.applied` can be ahead of the commit index in all of them."""

    def wait_until_storable(self, snapshot):
        while self.appends:
            yield
        self.log.sync()


class OverwritesNewerSnapshots(Member):
    def is_newest(self, snapshot):
        return True


class SkipsTheEndOfJointChanges(Member):
    def accepts(self, change):
        return change.context == APPROVED


class DoesNotSyncItsSnapshotFile(Member):
    @property
    def data(self):
        self.log.disk.unsynced_files.add(name := super().data)
        return name


class DeletesFilesBeforeItsStateIsNewer(Member):
    def oldest_needed_file(self):
        return self.log.disk.snapshot.metadata.index


class DeletesFilesBeforeItsLogIsNewer(Member):
    def oldest_needed_file(self):
        return min(self.applied, self.log.snapshot().metadata.index)


class StartsFromIndexZero(Member):
    """A new member ignores a log that does not begin with the members, and waits for a snapshot."""

    supplied_index = 0

    def start(self):
        super().start()
        if self.id in FOUNDERS and self.applied == 0:
            self.restore(self.log.snapshot())


HARMS = {
    DoesNotSyncItsSnapshotFile: "the data of a snapshot is lost",
    DeletesFilesBeforeItsStateIsNewer: "the data of a snapshot is lost",
    DeletesFilesBeforeItsLogIsNewer: "the data of a snapshot is lost",
    StartsFromIndexZero: "does not come to rest",
    SplitsReadys: "the replicas differ",
    SyncsOnlyAfterItsSnapshot: "commit index outside",
    WaitsOnlyForEarlierWrites: "commit index outside",
    OverwritesNewerSnapshots: "would leave a gap|entries are lost|commit index outside",
    SkipsTheEndOfJointChanges: "in joint config",
}


def run_seeds(member_class):
    for seed in SEEDS:
        Group(seed, member_class, like_etcd=True).run()


@pytest.mark.long
@pytest.mark.parametrize("mistake", HARMS)
def test_loop_that_uses_a_withdrawn_permission_does_harm(mistake):
    with pytest.raises((AssertionError, ConfChangeError, StorageError), match=HARMS[mistake]):
        run_seeds(mistake)
