"""The storage checks detect the loss of any field and of any kind of write, with almost no random search."""

import lossy
import pytest
from hypothesis import Phase, settings
from needs import needs_recorder

from rafttest.storage import BrokenLawError, CrashError, check_crashes, check_log_store, check_storage

LEAST = settings(
    max_examples=1, stateful_step_count=1, phases=[Phase.generate], derandomize=True, database=None, deadline=None
)
INVARIANTS_OF_VALUES = {"entries", "terms", "snapshot", "snapshots", "initial state", "hard state", "groups", "nodes"}


@pytest.mark.parametrize("name", lossy.LOSSES)
def test_check_storage_rejects_a_storage_that_alters_a_stored_value(name):
    with pytest.raises(BrokenLawError) as caught:
        check_storage(lambda: lossy.LossyMemory(lossy.LOSSES[name]), LEAST)
    assert caught.value.law in INVARIANTS_OF_VALUES
    assert len(str(caught.value)) < 2000


def test_check_storage_rejects_a_storage_that_keeps_entries_above_a_received_snapshot():
    with pytest.raises(BrokenLawError, match=r"^bounds"):
        check_storage(lossy.TailAboveSnapshot, LEAST)


@pytest.mark.slow
@pytest.mark.parametrize("name", vars(lossy.logs))
def test_check_log_store_rejects_a_store_that_alters_a_value_on_disk(name):
    with pytest.raises(BrokenLawError) as caught:
        check_log_store(getattr(lossy.logs, name), LEAST)
    # The example checks what it reads, so it refuses to open with some of these values.
    assert caught.value.law in {*INVARIANTS_OF_VALUES, "opening"}


@pytest.mark.slow
@needs_recorder
@pytest.mark.parametrize(
    ("target", "problem"),
    [
        *((f"files.{name}", r"^(entries|snapshots|hard state): |^going on: data written") for name in lossy.LOSSES),
        ("LateVoteNotWritten", "^hard state"),
        ("CompactedTermForgotten", r"got term\(\d+\) = 0"),
        ("CoveredEntriesEmptied", "expected entry 9 .* got entry 9 .* with 0 bytes"),
        ("InitialStateNotJoint", r"initial_state\(\) has"),
        ("LateVoteNotSynced", "^hard state"),
        ("logs.entry_64_kib", "with 65535 bytes"),
        ("logs.founding_32_bits", "^groups"),
    ],
)
def test_check_crashes_detects_data_that_is_lost_only_after_a_crash(target, problem):
    with pytest.raises(CrashError, match=problem):
        check_crashes(f"lossy:{target}", states=1)


@pytest.mark.slow
@needs_recorder
@pytest.mark.parametrize("target", ["LateVoteNotWritten", "WritesNothing"])
def test_check_crashes_error_for_a_single_group_storage_mentions_no_groups_or_incarnations(target):
    with pytest.raises(CrashError, match="the storage: expected") as caught:
        check_crashes(f"lossy:{target}", states=20)
    assert "write 1: " in caught.value.story
    assert "group" not in str(caught.value)
    assert "incarnation" not in str(caught.value)


@pytest.mark.long
@needs_recorder
@pytest.mark.parametrize("storage", [lossy.FileStorage, lossy.CompactsInMemory])
def test_check_crashes_accepts_a_storage_that_compacts_less_than_requested(storage):
    assert check_crashes(storage, states=150).states == 150
