"""The durable logs of an own loop, beside a table in sqlite3 that checks nothing."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from msgspec import msgpack

from benchmarks.wide.use import VALUE, Baseline, Stopwatch, Use, expect, new_folder
from examples.file_storage import FileStorage
from examples.own_loop.pieces import encode_in_pieces
from examples.own_loop.store import Store
from pyraft import Ready
from pyraft.io import SqliteStorage
from raftpb import ConfState, Entry, HardState

Open = Callable[..., Any]
"""Opens a log at a path, with the keyword `create`."""

_READS: Final = 2000


class _Table:
    """A row for each entry, and a synced transaction for each call."""

    def __init__(self, path: Path, *, create: bool = False) -> None:
        self._db = sqlite3.connect(path)
        for pragma in ("locking_mode = EXCLUSIVE", "journal_mode = WAL", "synchronous = FULL"):
            self._db.execute(f"PRAGMA {pragma}")
        if create:
            self._db.execute("CREATE TABLE entries (position INTEGER PRIMARY KEY, term INTEGER, data BLOB)")
        rows = self._db.execute("SELECT position, term, data FROM entries WHERE position > 0")
        self._entries = [Entry(term=term, index=index, data=data) for index, term, data in rows]

    def save(self, ready: Ready) -> None:
        rows = [(entry.index, entry.term, entry.data) for entry in ready.entries]
        with self._db:
            self._db.executemany("INSERT INTO entries VALUES (?, ?, ?)", rows)
        self._entries += ready.entries

    def entries(self, lo: int, hi: int, max_size: int) -> list[Entry]:
        return self._entries[lo - 1 : hi - 1]

    def keep_snapshot(self, index: int, conf_state: ConfState, data: bytes) -> None:
        with self._db:
            self._db.execute("DELETE FROM entries WHERE position <= ?", (index,))
            self._db.execute("INSERT INTO entries VALUES (0, 0, ?)", (data,))
        del self._entries[:index]

    def close(self) -> None:
        self._db.close()


def _readys(count: int, together: int, data: bytes = VALUE) -> list[Ready]:
    entries = [Entry(term=1, index=index, data=data) for index in range(1, count + 1)]
    batches = [entries[first : first + together] for first in range(0, count, together)]
    return [Ready(entries=batch, hard_state=HardState(1, 1, batch[-1].index), must_sync=True) for batch in batches]


def _filled(open_log: Open, path: Path, count: int) -> Any:
    log = open_log(path, create=True)
    for ready in _readys(count, 500):
        log.save(ready)
    return log


def _append(open_log: Open, count: int, together: int = 1, data: bytes = VALUE) -> float:
    readys = _readys(count, together, data)
    with closing(open_log(new_folder() / "log", create=True)) as log:
        watch = Stopwatch()
        for ready in readys:
            log.save(ready)
        return watch.per(count)


def _read(open_log: Open, count: int) -> float:
    with closing(_filled(open_log, new_folder() / "log", count)) as log:
        watch = Stopwatch()
        found = sum(len(log.entries(lo, lo + 2, 1 << 20)) for lo in range(1, count, count // _READS))
        expect(found, 2 * _READS)
        return watch.per(_READS)


def _compact(open_log: Open, count: int) -> float:
    with closing(_filled(open_log, new_folder() / "log", count)) as log:
        watch = Stopwatch()
        log.keep_snapshot(count, ConfState([1]), VALUE)
        return watch.per(count)


def _keep_snapshot(open_log: Open, kib: int) -> float:
    data = VALUE * 8 * kib
    # The files go at once. A virtual machine pays ten times as much for a page cache that it has never used.
    with TemporaryDirectory(dir=Path.cwd()) as folder, closing(_filled(open_log, Path(folder, "log"), 10)) as log:
        watch = Stopwatch()
        log.keep_snapshot(10, ConfState([1]), data)
        return watch.per(kib)


def _open(open_log: Open, count: int) -> float:
    path = new_folder() / "log"
    _filled(open_log, path, count).close()
    watch = Stopwatch()
    with closing(open_log(path)) as log:
        expect(log.entries(count, count + 1, 1 << 20)[0].data, VALUE)
        return watch.per(count)


def _encode_store(encode: Callable[[Any], object], keys: int) -> float:
    store = Store({number.to_bytes(8): VALUE for number in range(keys)})
    watch = Stopwatch()
    encode(store.copy())
    return watch.per(keys)


def uses() -> Iterator[Use]:
    """Yield each call of each log, and the snapshot of own_loop's store."""
    calls: list[tuple[str, str, int, Callable[[Open, int], float]]] = [
        ("append singly", "entry", 40, _append),
        ("append in batches of 64", "entry", 1280, partial(_append, together=64)),
        ("append entries of 32 KiB", "entry", 20, partial(_append, data=VALUE * 256)),
        ("read in a long log", "call", 8000, _read),
        ("compact", "entry", 8000, _compact),
        ("keep a snapshot", "KiB", 2000, _keep_snapshot),
        ("open", "entry", 8000, _open),
    ]
    for log in (SqliteStorage, FileStorage):
        for name, item, size, call in calls:
            table = Baseline("a list" if call is _read else "sqlite3", partial(call, _Table), is_peer=call is not _read)
            yield Use(f"{log.__name__}: {name}", item, size, partial(call, log), table)
    in_pieces = partial(_encode_store, lambda state: list(encode_in_pieces(state)))
    at_once = Baseline("msgpack", partial(_encode_store, msgpack.encode), is_peer=True)
    yield Use("own_loop: encode a snapshot", "key", 20_000, in_pieces, at_once)
