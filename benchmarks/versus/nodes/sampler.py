"""Runs a program, and samples where its time goes between SIGUSR1 and SIGUSR2; then writes `profile.txt`.

    sampler.py PROGRAM ARGUMENT...

Imports nothing of `benchmarks`: the modules that it runs may be those of another checkout.
"""

from __future__ import annotations

import runpy
import signal
import sys
import threading
from collections import Counter
from pathlib import Path
from types import FrameType
from typing import Final

FILE: Final = "profile.txt"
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


if __name__ == "__main__":
    Sampler(Path(FILE)).install()
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")
