"""`python -m benchmarks.logs`: the kinds of log of a host beside each other, each in a process of its own.

    commits    one writer, one entry of 128 bytes a commit, synced: how many a second, and what is written for one
    groups     64 groups in each commit
    churn      a million writes to 1,000 keys in two groups, with snapshots as a host makes them, while a third is idle
    opening    a log of 1 GiB is closed, and opened: entries as 64 clients and as one make them

`live` is what has to be there: the entries that were not compacted, and the snapshots. Files are in `--directory`: what
a sync costs is that disk's affair.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Final

from rich.console import Console
from rich.table import Table

from pyraft.disk.interface import GroupRecord, Write
from pyraft.disk.transaction import CheckedStore
from pyraft.host.log.kinds import find_kind
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata

KINDS: Final = ("sqlite", "segments", "rocksdb")
VALUE: Final = 128
SNAPSHOT_ENTRIES: Final = 10_000
KEPT_ENTRIES: Final = 5_000
KEYS: Final = 1_000
MEMBERS: Final = ConfState([1, 2, 3])

Figures = dict[str, float]


def open_store(kind: str, directory: Path) -> CheckedStore:
    """Open the log of a node that is measured."""
    return find_kind(kind).open(directory, cluster="logs", cluster_id="id", node=1)


def written() -> int:
    """Return the bytes that this process has given to the system to write."""
    lines = Path("/proc/self/io").read_text(encoding="ascii").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("wchar"))


def resident() -> int:
    """Return the memory of this process, in bytes."""
    return int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1]) * os.sysconf("SC_PAGE_SIZE")


def size_of(directory: Path) -> int:
    """Return the bytes of all files below `directory`."""
    size = 0
    for path in directory.rglob("*"):
        try:
            size += path.stat().st_size if path.is_file() else 0
        except FileNotFoundError:
            continue  # RocksDB deletes files at any time
    return size


def entry(index: int, size: int = VALUE) -> Entry:
    """Return an entry with a new value."""
    return Entry(EntryType.EntryNormal, 1, index, os.urandom(size))


def commits(kind: str, directory: Path, amount: float, groups: int = 1) -> Figures:
    """Commit an entry in each of `groups`, again and again."""
    with closing(open_store(kind, directory)) as store:
        store.commit([GroupRecord(group, f"group {group}", 1) for group in range(groups)])
        before, began, number = written(), time.perf_counter(), 0
        while time.perf_counter() - began < 5 * amount:
            number += 1
            store.maintain()
            state = HardState(1, 1, number - 1)
            store.commit([Write(group, [entry(number)], state) for group in range(groups)])
        seconds = time.perf_counter() - began
        return {
            "commits/s": number / seconds,
            "bytes a write": (written() - before) / number / groups,
        }


def churn(kind: str, directory: Path, amount: float) -> Figures:
    """Write as a host does whose clients change few keys for a long time."""
    writes, payload, worst, flat = int(1_000_000 * amount), 0, 0.0, 0
    idle = [entry(index, 1024) for index in range(1, 4_001)]
    with closing(open_store(kind, directory)) as store:
        store.commit([GroupRecord(group, f"group {group}", 1) for group in range(3)])
        store.commit([Write(2, idle, HardState(1, 1, 4_000))])
        before, began = written(), time.perf_counter()
        kept, snapshots = {0: 0, 1: 0}, 0
        for number in range(writes):
            group, index = number % 2, number // 2 + 1
            store.maintain()
            store.commit([Write(group, [entry(index)], HardState(1, 1, index - 1))])
            payload += VALUE
            if index % SNAPSHOT_ENTRIES == 0:
                snapshot = Snapshot(os.urandom(KEYS * VALUE), SnapshotMetadata(MEMBERS, index - 1, 1))
                store.commit([Write(group, snapshot=snapshot, compact_to=index - KEPT_ENTRIES)])
                payload += KEYS * VALUE
                kept[group], snapshots = index - KEPT_ENTRIES, KEYS * VALUE
            if number % 20_000 == 19_999 and number > writes / 10:
                flat = flat or resident()
                live = 4_000 * 1024 + sum(index - offset for offset in kept.values()) * VALUE + 2 * snapshots
                worst = max(worst, size_of(directory) / live)
        return {
            "writes/s": writes / (time.perf_counter() - began),
            "disk / live": worst,
            "written / given": (written() - before) / payload,
            "memory, end / tenth": resident() / (flat or resident()),
        }


def opening(kind: str, directory: Path, amount: float, size: int = 64 * VALUE) -> Figures:
    """Fill a log, and open it again. Entries come as they gather while a commit is under way: 8 at a time."""
    wanted = int((1 << 30) * amount)
    with closing(open_store(kind, directory)) as store:
        store.commit([GroupRecord(1, "group", 1)])
        for first in count(1, 8):
            if (first - 1) * size >= wanted:
                break
            store.maintain()
            entries = [entry(index, size) for index in range(first, first + 8)]
            store.commit([Write(1, entries, HardState(1, 1, first - 1), sync=False)])
    began = time.perf_counter()
    store = open_store(kind, directory)
    seconds = time.perf_counter() - began
    with closing(store):
        assert store.load(1).last_index() * size >= wanted
    return {"seconds": seconds, "MiB": resident() / (1 << 20)}


WORK: Final[dict[str, Callable[[str, Path, float], Figures]]] = {
    "commits": commits,
    "groups": lambda kind, directory, amount: commits(kind, directory, amount, 64),
    "churn": churn,
    "opening, 64 clients": opening,
    "opening, 1 client": lambda kind, directory, amount: opening(kind, directory, amount, VALUE),
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure what the command line names."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.logs", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--kinds", default=",".join(KINDS), metavar="A,B")
    parser.add_argument(
        "--match", default="", metavar="TEXT", help=f"only work with this in its name: {', '.join(WORK)}"
    )
    parser.add_argument("--amount", type=float, default=1.0, metavar="F", help="a part of the work, for one look")
    parser.add_argument(
        "--directory", type=Path, default=Path(tempfile.gettempdir()), help="where the logs are written"
    )
    parser.add_argument("--one", nargs=2, metavar=("KIND", "WORK"), help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.one:
        kind, work = options.one
        print(json.dumps(WORK[work](kind, options.directory, options.amount)))
        return 0
    console = Console(width=None if sys.stdout.isatty() else 150)
    for work in WORK:
        if options.match not in work:
            continue
        found = {kind: run(kind, work, options.directory, options.amount) for kind in options.kinds.split(",")}
        table = Table(title=work)
        for column in ("log", *next(iter(found.values()))):
            table.add_column(column, justify="right")
        for kind, figures in found.items():
            table.add_row(kind, *(f"{value:,.2f}" if value < 100 else f"{value:,.0f}" for value in figures.values()))
        console.print(table)
    return 0


def run(kind: str, work: str, home: Path, amount: float) -> Figures:
    """Measure in a process of its own, in a directory that is gone afterwards."""
    directory = Path(tempfile.mkdtemp(dir=home, prefix="logs-"))
    try:
        command = [sys.executable, "-m", "benchmarks.logs", "--directory", str(directory), "--amount", str(amount)]
        done = subprocess.run([*command, "--one", kind, work], stdout=subprocess.PIPE, check=True)
        figures: Figures = json.loads(done.stdout)
        return figures
    finally:
        shutil.rmtree(directory)


if __name__ == "__main__":
    sys.exit(main())
