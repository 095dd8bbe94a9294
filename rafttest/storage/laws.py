"""The laws of storages by name, and the error for a broken law."""

from __future__ import annotations

from typing import Final

from raftpb.errors import reduce_error

READ_LAWS: Final = {
    "bounds": "the first index follows what was compacted, the last one is that of the last entry or of the snapshot",
    "entries": "what was written is read, in any part, and nothing of what was replaced",
    "size limit": "entries are cut before the first that would exceed max_size, but there is at least one",
    "terms": "each entry has its term, and so has the last one that was compacted",
    "errors": "CompactedError below the log, UnavailableError above it, and no other",
    "snapshot": "the newest snapshot is given, as it was written",
    "initial state": "the hard state last written, and the configuration of the snapshot",
}
"""The demands of `check_storage`."""

LOG_LAWS: Final = {
    "identity": "the node, the directory's number and the cluster stay, and each opening is counted",
    "groups": "a recorded group stays, and a destroyed one does not come back",
    "hard state": "no term, vote or commit index is taken back",
    "entries": "entries stay until they are replaced or compacted, and then they are gone",
    "snapshots": "the newest snapshot stays, and so does how far the log was compacted",
    "nodes": "the last list of nodes is there; after a power failure it may be an older one",
    "whole batches": "a batch is there as a whole, or nothing of it",
    "refusals": "a record that breaks an invariant raises ValueError",
    "errors": "after an error nothing is written any more until the store is opened again",
    "opening": "the store opens again, whatever a power failure leaves",
    "going on": "what is written after a power failure is there at the next opening",
}
"""The demands of `check_log_store` and `check_crashes`."""

CRASH_LAWS: Final = frozenset({"errors", "opening", "going on"})
"""Those of LOG_LAWS that `check_crashes` alone can judge."""


class BrokenLawError(AssertionError):
    """A storage does not do what it must. `law` is a key of READ_LAWS or LOG_LAWS."""

    def __init__(self, law: str, problem: str) -> None:
        super().__init__(f"{law}: {problem}")
        self.law = law
        self.problem = problem

    __reduce__ = reduce_error


def demand(law: str, holds: bool, problem: str) -> None:
    """Raise BrokenLawError if it does not hold."""
    if not holds:
        raise BrokenLawError(law, problem)
