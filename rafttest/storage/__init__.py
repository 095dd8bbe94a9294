"""Tests for storages: run them on your own.

    from rafttest.storage import check_crashes, check_log_store, check_storage

    def test_my_storage():
        check_storage(MyStorage)                # what the core reads: pyraft.Storage
        check_crashes(open_my_storage)          # as below; it opens the storage in a directory

    def test_my_log_store():
        check_log_store(open_my_store)          # what a host writes: pyraft.host.log.interface.LogStore
        check_crashes(open_my_store)            # the files after a power failure; Linux with a C compiler

`python -m rafttest storage module:open_my_store` does the same and prints a line for each law. docs/storage.md is the
guide.

Read the modules in this order: `laws`, `model`, `values`, `moves`, `tour`, `read_side` and `log_store` (the state
machines of Hypothesis); then the crash explorer: `life` with `recorder.c`, `disk`, `promises`, `recording`,
`crashes`; `as_log_store` shows it a Storage.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from rafttest.storage.crashes import CrashError, CrashReport, check_crashes
from rafttest.storage.laws import LOG_LAWS, READ_LAWS, BrokenLawError
from rafttest.storage.life import OpenStore
from rafttest.storage.recording import RecordingError
from rafttest.storage.written_storage import WrittenStorage

if TYPE_CHECKING:
    from hypothesis import settings

__all__ = [
    "LOG_LAWS",
    "READ_LAWS",
    "BrokenLawError",
    "CrashError",
    "CrashReport",
    "OpenStore",
    "RecordingError",
    "WrittenStorage",
    "check_crashes",
    "check_log_store",
    "check_storage",
]


def check_storage(make: Callable[[], WrittenStorage], options: settings | None = None) -> None:
    """Write random sequences to storages, and compare all that the core can read with a list. Needs Hypothesis.

    `make` returns an empty storage. `options`: how hard Hypothesis tries. Raises BrokenLawError, whose notes have the
    steps.
    """
    from rafttest.storage import read_side

    read_side.check(make, options)


def check_log_store(open_store: OpenStore, options: settings | None = None) -> None:
    """Write random batches to log stores, and compare their content with a model, also after reopening. Needs
    Hypothesis.

    `open_store` opens the store in a directory, which may not exist yet, as the same node each time. `options`: how
    hard Hypothesis tries. Raises BrokenLawError, whose notes have the steps. `check_crashes` tests power failures.
    """
    from rafttest.storage import log_store

    log_store.check(open_store, options)
