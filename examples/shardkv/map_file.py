"""MapFile: an on-disk copy of the last map that this node acted on.

After a restart the node opens the replicas listed there even if the meta group is unreachable, since other groups may
need them for a quorum. The copy also tells the node whether it is a meta group member, and where that group is if the
nodes in its options have been replaced.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from pathlib import Path

from pyraft.host.support import rename, sync_directory
from pyraft.util.workers import to_thread

from .meta.cluster_map import ClusterMap

logger = logging.getLogger(__name__)


class MapFile:
    """Stores the map at `path`, which is None if the node has no disk."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._version = 0
        self._has_failed = False

    def load(self) -> ClusterMap:
        """Return the map that this node had when it last stopped; an empty one if there is none."""
        if self._path is not None:
            with suppress(OSError, ValueError):  # missing or damaged: the meta group will supply the map
                found = ClusterMap.decode(self._path.read_bytes())
                self._version = found.version
                return found
        return ClusterMap()

    async def save(self, found: ClusterMap) -> None:
        """Save `found` for the next start, unless this version is already saved."""
        if self._path is None or found.version == self._version:
            return
        try:
            await to_thread(_write, self._path, found.encode())
            self._version, self._has_failed = found.version, False
        except OSError as error:
            if not self._has_failed:
                logger.warning("the map of slots was not saved: %s", error)
            self._has_failed = True


def _write(path: Path, data: bytes) -> None:
    part = path.with_suffix(".part")
    with part.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    rename(part, path)
    sync_directory(path.parent)
