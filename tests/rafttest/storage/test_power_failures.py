"""The host's logs and durable state machines survive power failures, and the check fails them if a sync is removed."""

import pytest
from crash_subjects import SHORT_SEGMENTS, SUBJECTS
from needs import needs_recorder

from rafttest.storage import CrashError, check_crashes
from rafttest.storage.recording import Replay

pytestmark = [pytest.mark.long, needs_recorder]

NAMES = [subject.__name__ for subject in SUBJECTS]
STATES = 150


def cases(names, in_ci):
    """Return each name with several seeds. CI runs seed 0 of the names in `in_ci`."""
    return [
        pytest.param(name, seed, marks=[] if seed == 0 and name in in_ci else [pytest.mark.extended])
        for name in names
        for seed in range(4)
    ]


def check(target, seed):
    """RocksDB relies on a file system with a journal."""
    return check_crashes(f"crash_subjects:{target}", states=STATES, seed=seed, has_journal="rocksdb" in target)


@pytest.fixture(autouse=True)
def _restore_segment_sizes(monkeypatch):
    for module, name, value in SHORT_SEGMENTS:
        monkeypatch.setattr(module, name, value)


def ignore_syncs(monkeypatch, *, of_files):
    """Let the recorded syncs of files, or of directories, do nothing. That reaches those in SQLite and RocksDB too."""
    sync = Replay._sync

    def sync_others(self, kind, inode, *, of_data):
        is_file = self.disk.file(inode) is not None
        if is_file != of_files or kind.startswith("failed"):
            sync(self, kind, inode, of_data=of_data)

    monkeypatch.setattr(Replay, "_sync", sync_others)


@pytest.mark.parametrize(("name", "seed"), cases(NAMES, in_ci=set(NAMES) - {"rocksdb_machine"}))
def test_built_in_logs_and_durable_state_machines_survive_power_failures(name, seed):
    report = check(name, seed)
    assert report.states == STATES
    assert report.histories > 3


@pytest.mark.parametrize(("name", "seed"), cases([name for name in NAMES if name != "rocksdb_machine"], in_ci=NAMES))
def test_crash_check_fails_a_store_that_never_syncs_its_writes(name, seed):
    """A RocksStateMachine syncs each save, even if nobody asks."""
    with pytest.raises(CrashError, match="were not synced, and were lost"):
        check(f"never_syncing.{name}", seed)


@pytest.mark.parametrize(("name", "seed"), cases(NAMES, in_ci={"segments_log"}))
def test_crash_check_fails_when_file_syncs_are_ignored(name, seed, monkeypatch):
    ignore_syncs(monkeypatch, of_files=True)
    with pytest.raises(CrashError, match="were not synced, and were lost"):
        check(name, seed)


@pytest.mark.parametrize(("name", "seed"), cases([one for one in NAMES if "rocksdb" not in one], {"segments_log"}))
def test_crash_check_fails_when_directory_syncs_are_ignored(name, seed, monkeypatch):
    # RocksDB has no case here: it is checked with a file system journal, where syncing a file also makes the directory
    # entries durable.
    ignore_syncs(monkeypatch, of_files=False)
    with pytest.raises(CrashError, match="were not synced, and were lost"):
        check(name, seed)
