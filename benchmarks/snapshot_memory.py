"""The memory that a service needs to make and to install a snapshot when its key store is full.

    python -m benchmarks.snapshot_memory [--part 0.1]

Each row is one state machine in a new process. It needs Linux, where a process can reset the peak of its memory.
The exit code is 1 if an operation adds more than 1.25 times the memory of the state.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Final, NamedTuple, cast

from pyraft.host.membership import Members
from pyraft.host.snapshots.store import snapshots_in
from pyraft.service import Service
from pyraft.service.statemachine.machine import Machine
from pyraft.service.store.state import PartsState
from raftpb import SnapshotMetadata

_TARGET: Final = 1.25


class Keys(NamedTuple):
    """The contents of a key store. A `ttl_ms` of 0 means that the keys never expire."""

    number: int
    value_bytes: int
    ttl_ms: int


_ROWS: Final = (Keys(26_000, 10_000, 0), Keys(1_000_000, 16, 0), Keys(1_000_000, 16, 3_600_000))


def _peak_mib() -> float:
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def _reset_peak() -> float:
    """Forget the peak so far, and return the resident memory in MiB."""
    Path("/proc/self/clear_refs").write_text("5", encoding="utf-8")
    return _peak_mib()


def measure(keys: Keys) -> tuple[float, float, float]:
    """Return the MiB of the state, and how many more are resident while a snapshot is made, and installed."""
    machine = Machine(Service().schema)
    parts = cast(PartsState, machine.states["parts"])
    parts.level = 2
    empty = _reset_peak()
    for number in range(keys.number):
        parts.put(f"{number:012}", os.urandom(keys.value_bytes), keys.ttl_ms, None)
        if number % 1000 == 0:
            parts.step(parts.leases.steps, 1)  # a lease takes more memory once it has begun
    full = _reset_peak()
    with tempfile.TemporaryDirectory() as folder:
        store = snapshots_in(Path(folder))
        writer = store.begin(1)
        machine.capture().write(writer)
        snapshot = writer.finish(SnapshotMetadata(index=1, term=1), Members(), b"", has_machine=True)
        making = _peak_mib() - full
        _reset_peak()
        with store.open(1, snapshot) as reader:
            machine.install_files(reader)
        return full - empty, making, _peak_mib() - full


def main() -> int:
    """Print the table; return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--part", type=float, default=1.0, help="of the full number of keys (default: 1)")
    part = parser.parse_args().part
    if not 0 < part <= 1:
        parser.error("expected a part above 0, and at most 1")
    rows = [row._replace(number=round(part * row.number)) for row in _ROWS]
    is_missed = False
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        for row, (state, making, installing) in zip(rows, pool.map(measure, rows), strict=True):
            name = f"{row.number:,} values of {row.value_bytes:,} bytes{', with a ttl' if row.ttl_ms else ''}"
            print(f"{name}: {state:.0f} MiB; making adds {making:.0f}, installing {installing:.0f}", flush=True)
            is_missed |= max(making, installing) > _TARGET * state
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
