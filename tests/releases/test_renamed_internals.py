"""Internal names of release 0.7 that have been renamed are still there."""

import pickle
from pkgutil import resolve_name

import pytest

from rafttest.etcd.interop.invariants import ViolationError


@pytest.mark.parametrize(
    ("module", "old", "new"),
    [
        ("examples.shardkv.meta.balance", "give_homes", "assign_homeless_slots"),
        ("rafttest.loop_sim.disk", "Disk.reach", "Disk.pass_crash_point"),
        ("rafttest.etcd.interop.invariants", "InvariantError", "ViolationError"),
    ],
)
def test_renamed_function_or_class_is_still_available_under_its_old_name(module, old, new):
    assert resolve_name(f"{module}:{old}") is resolve_name(f"{module}:{new}")


def test_violation_pickled_under_its_old_name_loads():
    pickled = pickle.dumps(ViolationError("reads", "stale"), protocol=0)
    assert b"ViolationError" in pickled
    error = pickle.loads(pickled.replace(b"ViolationError", b"InvariantError"))
    assert (type(error), error.invariant, str(error)) == (ViolationError, "reads", "reads: stale")
