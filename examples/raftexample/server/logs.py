"""Logs of a node: lines of text for people, or JSON for programs that collect them."""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime
from typing import Final

from pyraft.user_input import escape_record

from .listener import OneLine

_TEXT: Final = "%(asctime)s %(levelname)s %(message)s"


class JsonLines(logging.Formatter):
    """Formats each record as one line of JSON: time, level, node, logger, message and any traceback."""

    def __init__(self, node: int) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as a JSON line."""
        fields = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "node": self._node,
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["exception"] = self.formatException(record.exc_info)
        return json.dumps(fields)


def begin(level: str, format: str, node: int) -> None:
    """Send all logging to stderr. Below WARNING, the Raft core logs only if `level` is `debug`."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(JsonLines(node) if format == "json" else logging.Formatter(_TEXT))
    if format != "json":
        handler.addFilter(escape_record)
    number = logging.getLevelNamesMapping()[level.upper()]
    logging.basicConfig(handlers=[handler], level=number)
    logging.getLogger("pyraft").setLevel(number if level == "debug" else max(number, logging.WARNING))
    logging.getLogger("pyraft.host").setLevel(number)
    logging.getLogger("aiohttp.server").addFilter(OneLine())
