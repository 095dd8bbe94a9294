"""Prefixes the log lines of a group's Raft core with the group's name."""

from __future__ import annotations

import logging

logger = logging.getLogger("pyraft.host.core_log")


class CoreLog:
    """The `pyraft.Logger` of one group. It logs the core's role and term changes at DEBUG instead of INFO, because
    `leadership` already logs who leads.
    """

    def __init__(self, name: str) -> None:
        self._name = name

    def debug(self, msg: str, /, *args: object) -> None:
        """Log `msg` at DEBUG level."""
        logger.debug("group %s: " + msg, self._name, *args)

    info = debug

    def warning(self, msg: str, /, *args: object) -> None:
        """Log `msg` at WARNING level."""
        logger.warning("group %s: " + msg, self._name, *args)

    def error(self, msg: str, /, *args: object) -> None:
        """Log `msg` at ERROR level."""
        logger.error("group %s: " + msg, self._name, *args)
