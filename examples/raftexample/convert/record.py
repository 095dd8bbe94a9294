"""The conversion record stored in each new directory, and the lookup of a node's data directory."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from pyraft.disk.format_1 import CONVERSION_FILE, CONVERTED, is_converted
from pyraft.host import DataDirectoryError
from pyraft.host.support import sync_directory
from pyraft.util.command import shell_word


class Record(NamedTuple):
    """The choices made by a conversion, saved so that a rerun repeats them."""

    cluster_id: str
    source: int
    """The node whose log was taken."""
    members: list[int]
    """The members of the new cluster."""
    sequence: int
    """The last transaction of this node's old directory."""

    def write(self, directory: Path) -> None:
        """Write this record durably into a new directory."""
        file = directory / CONVERSION_FILE
        file.write_text(json.dumps(self._asdict()) + "\n", encoding="ascii")
        sync_directory(file)
        sync_directory(directory)


def read_record(path: Path) -> Record | None:
    """Return the record of the old directory `path`; None if it is not converted.

    Raises DataDirectoryError, also if the old version wrote to `path` after the conversion, since the new directory
    lacks those writes.
    """
    new = path / CONVERTED
    try:
        if not is_converted(path):
            return None
        from .old_directory import read_mark  # Every node asks, and few have been converted.

        record = Record(**json.loads((new / CONVERSION_FILE).read_bytes()))
        is_outdated = (read_mark(path) or 0) > record.sequence
    except OSError as error:
        raise DataDirectoryError(path, f"cannot be used: {error}", "Check the path and its permissions") from error
    except (ValueError, TypeError) as error:
        way_out = f"Start the node with --data-dir {shell_word(str(new))}, which does not need this file"
        raise DataDirectoryError(new / CONVERSION_FILE, f"is damaged: {error}", way_out) from error
    if is_outdated:
        raise DataDirectoryError(
            path,
            "the old version has written to it after the conversion",
            f"To keep those writes, move the folder {CONVERTED} out of every node's directory, and run `raftexample "
            f"convert` again. To go on without them, start this node with --data-dir {shell_word(str(new))}",
        )
    return record


def data_directory(path: Path) -> Path:
    """Return the directory of a node that was given `path` as --data-dir. Raises as `read_record`."""
    return path if read_record(path) is None else path / CONVERTED
