"""Rate-limited logging for messages that a peer can trigger arbitrarily often."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

_FIRST_SECONDS: Final = 60.0
_LAST_SECONDS: Final = 3600.0
_TEXTS: Final = 16


def _loop_time() -> float:
    return asyncio.get_running_loop().time()


class _Line:
    """The state of a logged text: when its suppression ends, how long it lasts, and the number of suppressed
    repeats.
    """

    def __init__(self, until: float, seconds: float) -> None:
        self.until = until
        self.seconds = seconds
        self.kept_back = 0


class QuietLog:
    """Logs a new text at once, and its repeats with a count at intervals that double from a minute up to an hour.

    Up to 16 texts are tracked for each peer (0 stands for all unknown peers). Further texts share one counter.
    """

    def __init__(self, logger: logging.Logger, clock: Callable[[], float] = _loop_time) -> None:
        self._logger = logger
        self._clock = clock
        self._lines: dict[int, dict[str, _Line]] = {}

    def warn(self, peer: int, text: str) -> None:
        """Log a warning about `peer`."""
        self.log(logging.WARNING, peer, text)

    def log(self, level: int, peer: int, text: str) -> None:
        """Log `text`, or only count it if it was logged recently."""
        now = self._clock()
        lines = self._lines.setdefault(peer, {})
        key = text if text in lines or self._has_space(lines, now) else ""
        line = lines.get(key)
        if line is not None and now < line.until:
            line.kept_back += 1
            return
        seconds = _FIRST_SECONDS if line is None else min(2 * line.seconds, _LAST_SECONDS)
        lines[key] = _Line(now + seconds, seconds)
        more = f" (and {line.kept_back} more like this)" if line is not None and line.kept_back else ""
        self._logger.log(level, "%s%s", text, more)

    @staticmethod
    def _has_space(lines: dict[str, _Line], now: float) -> bool:
        if len(lines) < _TEXTS:
            return True
        for text in [text for text, line in lines.items() if line.until + line.seconds < now]:
            del lines[text]
        return len(lines) < _TEXTS
