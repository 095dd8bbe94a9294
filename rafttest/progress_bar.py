"""A terminal progress bar. If the output is not a terminal, it prints one line per minute instead."""

from __future__ import annotations

import sys
import time
from typing import Final, TextIO

from pyraft.user_input import printable

_WIDTH: Final = 30
_INTERVAL_SECONDS: Final = 0.1
_LINE_SECONDS: Final = 60.0


class ProgressBar:
    """A progress bar that redraws in place on `stream`: `[##########....................] 33/99 current item`."""

    def __init__(self, total: int, stream: TextIO) -> None:
        self.total = total
        self.done = 0
        self.stream = stream
        self.shown = stream.isatty()
        self._drawn = ""
        self._next_seconds = 0.0
        self._next_line_seconds = time.monotonic() + _LINE_SECONDS

    def show(self, text: str) -> None:
        """Redraw the bar with `text` as its label, or print a line if there is no terminal. Calls in quick succession
        are skipped.
        """
        now = time.monotonic()
        if self.shown and now >= self._next_seconds:
            self._next_seconds = now + _INTERVAL_SECONDS
            filled = _WIDTH * self.done // self.total
            bar = "#" * filled + "." * (_WIDTH - filled)
            self._draw(f"[{bar}] {self.done}/{self.total} {printable(text)[-40:]}")
        elif not self.shown and now >= self._next_line_seconds:
            self._next_line_seconds = now + _LINE_SECONDS
            self.stream.write(f"{self.done}/{self.total} {printable(text)}\n")
            self.stream.flush()

    def advance(self) -> None:
        self.done += 1

    def clear(self) -> None:
        """Erase the bar so that other text can be printed. The next `show` redraws it at once."""
        if self.shown and self._next_seconds:
            self._next_seconds = 0.0
            self._draw("")

    def _draw(self, line: str) -> None:
        """Replace the terminal's last line. The classic console of Windows would print an escape sequence as text."""
        erase = f"\r{' ' * len(self._drawn)}\r" if sys.platform == "win32" else "\r\x1b[K"
        self._drawn = line
        self.stream.write(erase + line)
        self.stream.flush()
