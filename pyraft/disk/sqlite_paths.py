"""How a path is passed to SQLite."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import quote


def database_uri(path: Path, query: str = "mode=rwc") -> str:
    """Return what `sqlite3.connect(..., uri=True)` needs to open exactly the file `path`.

    Slashes are quoted too, or SQLite would take the server of a network share for the URI's authority. A plain path
    will not do either: many builds of SQLite parse one that begins with `file:`.
    """
    return f"file:{quote(bytes(path.absolute()), safe='')}?{query}"
