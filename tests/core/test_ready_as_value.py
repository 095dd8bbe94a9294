"""A `Ready`, its parts and a `Peer` are compared and pickled field by field."""

import pickle
from unittest.mock import ANY

import pytest
from harness import change, heartbeat, log_of

from pyraft import AbortedRead, Peer, ReadDropReason, ReadState, Ready, RefusedConfChange, Role, SoftState
from raftpb import HardState, Snapshot

REASON, OTHER_REASON, *_ = ReadDropReason
WORK = {
    "soft_state": SoftState(1, Role.StateLeader),
    "hard_state": HardState(1, 2, 3),
    "entries": log_of([1]),
    "snapshot": Snapshot(b"state"),
    "committed_entries": log_of([2]),
    "messages": [heartbeat(1)],
    "read_states": (ReadState(1, b"r"),),
}
NOTICES = {
    "must_sync": True,
    "aborted_reads": (AbortedRead(b"r", REASON),),
    "refused_conf_changes": (RefusedConfChange(1, "why"),),
}


@pytest.mark.parametrize(
    ("kind", "firsts", "seconds"),
    [
        (SoftState, (1, 2), (Role.StateLeader, Role.StateFollower)),
        (ReadState, (1, 2), (b"a", b"b")),
        (AbortedRead, (b"a", b"b"), (REASON, OTHER_REASON)),
        (RefusedConfChange, (1, 2), ("a", "b")),
        (Peer, (1, 2), (b"a", b"b")),
        (Ready, (None, WORK["soft_state"]), (None, WORK["hard_state"])),
    ],
)
def test_values_are_equal_only_if_all_fields_are_and_let_other_types_decide(kind, firsts, seconds):
    values = [kind(first, second) for first in firsts for second in seconds]
    for value, copied in zip(values, pickle.loads(pickle.dumps(values)), strict=True):
        assert [other == copied for other in values] == [other is value for other in values]
        assert value == ANY
        assert value != object()


def test_each_field_distinguishes_a_ready_but_only_work_makes_it_non_empty():
    for name, value in (WORK | NOTICES).items():
        ready = Ready(**{name: value})
        assert pickle.loads(pickle.dumps(ready)) == ready != Ready()
        assert repr(ready) == f"Ready({name}={value!r})"
        assert ready.is_empty() is (name in NOTICES)


def test_a_refusal_carries_a_membership_change_and_nothing_else():
    assert pickle.loads(pickle.dumps(RefusedConfChange(1, "why", change("v4")))).change == change("v4")
    with pytest.raises(TypeError):
        RefusedConfChange(1, "why", "v4")
