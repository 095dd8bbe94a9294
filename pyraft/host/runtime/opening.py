"""open_store: the log store that a host's options ask for, opened without holding up the event loop."""

from __future__ import annotations

import asyncio
import threading

from pyraft.host.log.interface import LogStore
from pyraft.host.log.kinds import find_kind
from pyraft.host.log.memory import MemoryLog
from pyraft.host.options import HostOptions


async def open_store(options: HostOptions, cluster_id: str) -> LogStore:
    """Open the store in a thread: checking a large one takes long. `cluster_id` counts if it is new. If nobody waits
    any more, it is closed again, and its directory is free. Raises as `open_sqlite`.
    """
    lock = threading.Lock()
    is_wanted = True
    opened: LogStore | None = None

    def work() -> LogStore:
        nonlocal opened
        store = _open(options, cluster_id)
        with lock:
            opened = store
            if not is_wanted:
                store.close()
        return store

    try:
        return await asyncio.to_thread(work)
    except asyncio.CancelledError:
        with lock:
            is_wanted = False
            if opened is not None:
                opened.close()
        raise


def _open(options: HostOptions, cluster_id: str) -> LogStore:
    if options.data_dir is None:
        return MemoryLog(cluster=options.cluster, cluster_id=cluster_id, node=options.node)
    open = find_kind(options.log).open
    return open(options.data_dir, cluster=options.cluster, cluster_id=cluster_id, node=options.node)
