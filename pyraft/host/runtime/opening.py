"""Opens the log store that a host's options specify, without blocking the event loop."""

from __future__ import annotations

import asyncio
import os
import threading
from contextvars import copy_context
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from pyraft.host.base.workers import in_thread
from pyraft.host.log.first_start import keep_kind, take_kind
from pyraft.host.log.interface import LogStore
from pyraft.host.log.kinds import choose_kind, find_kind
from pyraft.host.log.memory import MemoryLog
from pyraft.host.options import HostOptions

_turns: Final[WeakValueDictionary[tuple[int, str], threading.Lock]] = WeakValueDictionary()
"""A lock per (process id, directory). It makes an open wait for a cancelled one whose thread still holds the
directory.
"""


async def open_store(options: HostOptions, cluster_id: str, *, any_node: bool = False) -> LogStore:
    """Open the log store in a thread, since checking a large store is slow. Raises like `open_sqlite`.

    `cluster_id` is used only for a new store. With `any_node`, the node id comes from the directory instead of
    `options.node`, and a new directory gets a random id. If the caller is cancelled, the store is closed again, which
    frees the directory.
    """
    lock = threading.Lock()
    is_wanted = True
    opened: LogStore | None = None

    place = os.path.abspath(options.data_dir) if options.data_dir is not None else ""
    turn = _turns.setdefault((os.getpid(), place), threading.Lock())

    def work() -> None:
        nonlocal opened
        with turn:
            store = _open(options, cluster_id, 0 if any_node else options.node)
            with lock:
                opened = store
                if not is_wanted:
                    store.close()

    try:
        await in_thread(None, partial(copy_context().run, work))
    except asyncio.CancelledError:
        with lock:
            is_wanted = False
            if opened is not None:
                opened.close()
        raise
    assert opened is not None
    return opened


def _open(options: HostOptions, cluster_id: str, node: int) -> LogStore:
    if options.data_dir is None:
        return MemoryLog(cluster=options.cluster, cluster_id=cluster_id, node=node)
    open = find_kind(choose_kind(options.data_dir, options.log)).open
    take_kind(options.data_dir, options.log)
    store = open(options.data_dir, cluster=options.cluster, cluster_id=cluster_id, node=node)
    keep_kind(options.data_dir)
    return store
