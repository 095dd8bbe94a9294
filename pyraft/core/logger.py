"""The core's logger interface. Any object with the four methods below works, such as a `logging.Logger`.

Log messages are for people and may change. Nothing in the library parses them.
"""

from typing import Protocol


class Logger(Protocol):
    """The part of `logging.Logger` that the core uses; messages carry %-style arguments."""

    def debug(self, msg: str, /, *args: object) -> object:
        """Log a routine event."""
        ...

    def info(self, msg: str, /, *args: object) -> object:
        """Log a notable event, such as a change of the node's role, the leader or the membership."""
        ...

    def warning(self, msg: str, /, *args: object) -> object:
        """Log a problem that an operator should look at."""
        ...

    def error(self, msg: str, /, *args: object) -> object:
        """Log a failure: the node has stopped permanently, or its Raft log lacks entries or has a conflicting
        history.
        """
        ...


class NullLogger:
    """A logger that discards all messages."""

    def debug(self, msg: str, /, *args: object) -> None:
        """Discard a debug-level log message."""

    def info(self, msg: str, /, *args: object) -> None:
        """Discard an info-level log message."""

    def warning(self, msg: str, /, *args: object) -> None:
        """Discard a warning-level log message."""

    def error(self, msg: str, /, *args: object) -> None:
        """Discard an error-level log message."""
