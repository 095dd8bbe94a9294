"""The named invariants that a storage must satisfy, and the error for a violation."""

from __future__ import annotations

from typing import Final

from raftpb.errors import reduce_error

READ_LAWS: Final = {
    "bounds": "The first index follows the last compacted entry. The last index is that of the last entry or the "
    "snapshot.",
    "entries": "Reading any range returns the entries that were written, and none that were overwritten.",
    "size limit": "A read stops before the entry that would exceed `max_size`, but returns at least one entry.",
    "terms": "The storage returns the correct term for every entry, and for the last compacted entry.",
    "errors": "Reads before the log raise `CompactedError`, and reads past it `UnavailableError`. No other error "
    "occurs.",
    "snapshot": "The storage returns the newest snapshot exactly as it was written.",
    "initial state": "The storage returns the latest hard state and the snapshot's membership configuration.",
}
"""The invariants that `check_storage` tests, by name."""

LOG_LAWS: Final = {
    "identity": "The store keeps its node, directory and cluster ids, and counts how often it was opened.",
    "groups": "A stored group is never lost, and a destroyed group never reappears.",
    "hard state": "A stored term, vote or commit index is never rolled back.",
    "entries": "Entries stay until they are replaced or compacted, and then they are gone.",
    "snapshots": "The store keeps the newest snapshot and remembers how far the log was compacted.",
    "nodes": "The store returns the latest list of nodes. After a power failure, it may return an older list.",
    "whole batches": "A batch is stored either completely or not at all.",
    "refusals": "Writing a record that would make the log inconsistent raises `ValueError`.",
    "errors": "After an error, the store writes nothing until it is reopened.",
    "opening": "The store can be reopened after any power failure.",
    "going on": "Data written after recovery from a power failure is still there when the store is reopened.",
}
"""The invariants that `check_log_store` and `check_crashes` test, by name."""

CRASH_INVARIANTS: Final = frozenset({"errors", "opening", "going on"})
"""The invariants in `LOG_LAWS` that only `check_crashes` can test."""


class BrokenLawError(AssertionError):
    """The storage violated an invariant. `law` names it, and is a key of `READ_LAWS` or `LOG_LAWS`."""

    def __init__(self, law: str, problem: str) -> None:
        super().__init__(f"{law}: {problem}")
        self.law = law
        self.problem = problem

    __reduce__ = reduce_error


def demand(invariant: str, holds: bool, problem: str) -> None:
    """Raise BrokenLawError for `invariant` unless `holds` is true."""
    if not holds:
        raise BrokenLawError(invariant, problem)
