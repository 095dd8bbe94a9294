"""CoreLog: the log lines of a group's core, under the group's name."""

from __future__ import annotations

import logging

logger = logging.getLogger("pyraft.host.core_log")


class CoreLog:
    """The `pyraft.Logger` of one group. Changes of roles and terms are details to a host's operator: `leadership` logs
    who leads, and so they go one level down.
    """

    def __init__(self, name: str) -> None:
        self._name = name

    def debug(self, msg: str, /, *args: object) -> None:
        """See `pyraft.Logger`."""
        logger.debug("group %s: " + msg, self._name, *args)

    info = debug

    def warning(self, msg: str, /, *args: object) -> None:
        """See `pyraft.Logger`."""
        logger.warning("group %s: " + msg, self._name, *args)

    def error(self, msg: str, /, *args: object) -> None:
        """See `pyraft.Logger`."""
        logger.error("group %s: " + msg, self._name, *args)
