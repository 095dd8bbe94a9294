"""A node of raftexample that can be looked into.

It takes the example's options, and its own:

    --profile FILE        samples where the time goes between SIGUSR1 and SIGUSR2, then writes FILE
    --slow-sync-ms N      takes N ms longer for each durable commit of the log

Imports nothing of `benchmarks`: the modules that it runs may be those of another checkout.
"""

from __future__ import annotations

import argparse
import runpy
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Sequence
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import FrameType
from typing import Any, Final

PERIOD_SECONDS: Final = 0.002
"""Of processor time, between two samples."""

_WAITING: Final = {("selectors.py", "select"), ("thread.py", "_worker"), ("threading.py", "wait")}
"""The functions in which a thread has nothing to do, by file and name."""


class Sampler:
    """Notes which functions are running, each time the process has used another PERIOD_SECONDS of the processor.

    Each sample is that of one thread: the event loop's, if it is at work, or else another one's. What is compiled has
    no frames of Python; its time is that of the function which called it.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stacks: Counter[str] = Counter()

    def install(self) -> None:
        """Wait for the signals."""
        signal.signal(signal.SIGUSR1, self._begin)
        signal.signal(signal.SIGUSR2, self._end)
        signal.signal(signal.SIGPROF, self._sample)

    def _begin(self, *_: object) -> None:
        signal.setitimer(signal.ITIMER_PROF, PERIOD_SECONDS, PERIOD_SECONDS)

    def _end(self, *_: object) -> None:
        """Write a line for each stack: its functions, the outermost first, and how often it was seen."""
        signal.setitimer(signal.ITIMER_PROF, 0)
        part = self._path.with_suffix(".part")
        part.write_text("".join(f"{stack} {count}\n" for stack, count in self._stacks.most_common()), encoding="utf-8")
        part.rename(self._path)

    def _sample(self, _: int, frame: FrameType | None) -> None:
        if frame is None or _is_waiting(frame):
            main = threading.get_ident()  # handlers of signals run there
            others = (other for id, other in sys._current_frames().items() if id != main and not _is_waiting(other))
            frame = next(others, frame)
        functions = []
        while frame is not None:
            functions.append(_name(frame))
            frame = frame.f_back
        self._stacks[";".join(reversed(functions))] += 1


def _is_waiting(frame: FrameType) -> bool:
    return (frame.f_code.co_filename.rpartition("/")[2], frame.f_code.co_name) in _WAITING


def _name(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__', '?')}.{frame.f_code.co_qualname}"


class SlowStore:
    """A log store whose durable commits take longer."""

    def __init__(self, store: Any, seconds: float) -> None:
        self._store = store
        self._seconds = seconds

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def commit(self, records: Sequence[Any]) -> None:
        """See LogStore."""
        from pyraft.host.log.transaction import needs_sync

        self._store.commit(records)
        if any(needs_sync(record) for record in records):
            time.sleep(self._seconds)


def slow_down(seconds: float) -> None:
    """Have every log writer of this process use a SlowStore."""
    host: Any = import_module("pyraft.host.host")
    writer = host.LogWriter
    host.LogWriter = lambda store, *arguments, **more: writer(SlowStore(store, seconds), *arguments, **more)


def main() -> None:
    """Run the example as a node, with what was asked for."""
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("--profile", type=Path)
    parser.add_argument("--slow-sync-ms", type=float, default=0.0)
    own, rest = parser.parse_known_args()
    sys.argv[1:] = rest
    if own.profile is not None:
        Sampler(own.profile).install()
    if own.slow_sync_ms:
        slow_down(own.slow_sync_ms / 1000)
    installed = "pyraft.examples.raftexample"  # a build has its compiled modules there
    runpy.run_module(installed if find_spec(installed) else "examples.raftexample", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
