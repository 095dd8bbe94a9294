"""Checks that what a member keeps on disk and in memory stays within the limits that its options set."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from pyraft import NO_LIMIT, Storage
from pyraft.disk.policy import Unset
from pyraft.host import Group, GroupOptions
from pyraft.host.log.tail import TailStorage
from pyraft.host.snapshots.manifest import Reference

_SPARE_SNAPSHOTS = 2
"""Snapshots allowed beyond `keep_snapshots`: one partly received, and one fully received but not needed."""


def find_long_queue(group: Group) -> str:
    """Describe a request or read queue that exceeds its configured limit, or return "" if none does."""
    driver, options = group.driver, group.options
    if len(driver.requests.outbox) > options.max_requests:
        return f"{len(driver.requests.outbox)} requests wait, and max_requests is {options.max_requests}"
    if len(driver.requests.reads) > options.max_reads:
        return f"{len(driver.requests.reads)} reads wait, and max_reads is {options.max_reads}"
    return ""


def find_excess(group: Group, stored: Storage, snapshots: Sequence[str], used: Collection[GroupOptions]) -> str:
    """Describe what an idle member keeps beyond its limits, or return "" if it is within them.

    `stored` is its log as stored on disk, and `snapshots` lists its snapshot directories. `used` holds the options of
    all processes so far, because any of them may have been the last to compact the log or register a client.
    """
    driver, options = group.driver, group.options
    if driver.requests.is_awaited:
        return f"{len(driver.requests.outbox)} requests and {len(driver.requests.reads)} reads"
    snapshots = [name for name in snapshots if not name.startswith(("reached-", "failed-"))]  # These are only marks.
    if len(snapshots) > options.keep_snapshots + _SPARE_SNAPSHOTS:
        return f"the snapshots {snapshots}, and keep_snapshots is {options.keep_snapshots}"
    if len(driver.state.clients) > (most := max(one.max_client_sessions for one in used)):
        return f"{len(driver.state.clients)} sessions of clients, and max_client_sessions is {most}"
    # Usually transient, until the log thread reports the compaction.
    if driver.storage.first_index() < stored.first_index():
        return f"entries below index {stored.first_index()} in memory, which its disk has compacted"
    for place, log in (("on its disk", stored), ("in memory", driver.storage)):
        if excess := _find_long_log(log, group, used):
            return f"{excess} {place}"
    return ""


def find_early_snapshot(group: Group) -> str:
    """Describe why a snapshot is due too early, or return "". Valid only if `apply` has taken no time."""
    driver = group.driver
    snapshots = driver.applier.snapshots
    if group.closed or snapshots.wanted or not snapshots.is_due():
        return ""
    count, size = _measure(driver.storage, driver.storage.snapshot().metadata.index + 1, driver.state.index)
    return "" if _needs_snapshot(group, count, size) else f"a snapshot is due after {count} entries of {size} bytes"


def _needs_snapshot(group: Group, count: int, size: int) -> bool:
    """Return True if `count` entries totalling `size` bytes require a new snapshot, however fast they were applied."""
    options, log = group.options, group.driver.storage
    limits = ((count, options.snapshot_entries), (size, options.snapshot_bytes))
    reached = [limit for have, limit in limits if have >= limit]
    may_wait = isinstance(log, TailStorage) and group.driver.state.durable is None and not log.snapshot().is_empty()
    if may_wait and all(isinstance(limit, Unset) for limit in reached):
        return bool(reached) and size >= 4 * Reference.decode(log.snapshot().data).size
    return bool(reached)


def _find_long_log(log: Storage, group: Group, used: Collection[GroupOptions]) -> str:
    index = log.snapshot().metadata.index
    count, size = _measure(log, index + 1, log.last_index())
    if _needs_snapshot(group, count, size):
        return f"{count} entries of {size} bytes after its snapshot"
    count, size = _measure(log, log.first_index(), index)
    is_allowed = any(
        (count <= one.catch_up_entries and size <= one.catch_up_bytes) or size <= one.slow_follower_bytes
        for one in used
    )
    return "" if is_allowed else f"{count} entries of {size} bytes before its snapshot"


def _measure(log: Storage, first: int, last: int) -> tuple[int, int]:
    entries = log.entries(first, last + 1, NO_LIMIT) if first <= last else []
    return len(entries), sum(entry.encoded_size() for entry in entries)
