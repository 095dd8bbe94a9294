"""Collects the output of a trace command from its handler and from the nodes' logs, with log levels and indentation.

Log lines have the form `LEVEL text`. The level NONE suppresses all output, including what commands print.

Source: etcd rafttest/interaction_env_logger.go; interaction_env_handler_stabilize.go withIndent.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum


class Level(IntEnum):
    """Log levels. Lines at or above the selected level are printed."""

    DEBUG = 0
    INFO = 1
    WARN = 2
    ERROR = 3
    FATAL = 4
    NONE = 5


class Output:
    """Collects the output of a command, and serves as the logger of every node."""

    def __init__(self) -> None:
        self.level = Level.DEBUG
        self._parts: list[str] = []

    def is_quiet(self) -> bool:
        return self.level is Level.NONE

    def write(self, text: str) -> None:
        """Append `text` unless output is suppressed."""
        if not self.is_quiet():
            self._parts.append(text)

    def text(self) -> str:
        """Return everything written since the last `clear`."""
        return "".join(self._parts)

    def clear(self) -> None:
        self._parts = []

    @contextmanager
    def indented(self) -> Iterator[None]:
        """Indent the output of the `with` block by two spaces, and end each of its lines with a newline."""
        outer = self._parts
        self._parts = []
        try:
            yield
        finally:
            inner = self.text()
            self._parts = outer
            lines = inner.split("\n")
            if lines[-1] == "":
                lines.pop()
            outer += ["  " + line.removesuffix("\r") + "\n" for line in lines]

    def debug(self, msg: str, /, *args: object) -> None:
        self._log(Level.DEBUG, msg, args)

    def info(self, msg: str, /, *args: object) -> None:
        self._log(Level.INFO, msg, args)

    def warning(self, msg: str, /, *args: object) -> None:
        self._log(Level.WARN, msg, args)

    def error(self, msg: str, /, *args: object) -> None:
        self._log(Level.ERROR, msg, args)

    def _log(self, level: Level, msg: str, args: tuple[object, ...]) -> None:
        """Log the message on a single line, because further lines would not be recognized as log lines."""
        if level >= self.level:
            text = msg % args if args else msg
            self.write(f"{level.name} {text.replace(chr(10), ' ')}\n")
