"""Lost revisions: a node that was recovered skips those that the lost writes may have had, before it serves clients.

A recovery gives the group another founding number. The node notices that by a file in which it has noted the last one.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path
from typing import Final

from pyraft.host import Group, Host, NotServedError
from pyraft.host.support import sync_directory

from .revisions import revision_beyond
from .store import Store, advance_revision, formats

logger = logging.getLogger("raftexample")

_FILE: Final = "store-origin"


def was_recovered(directory: Path, host: Host, name: str) -> bool:
    """Return True if the group `name` had another origin when this node last ran. Raises OSError."""
    try:
        noted = (directory / _FILE).read_bytes()
    except FileNotFoundError:
        return False
    return bool(host.founding_of(name)) and noted != _origin(host, name)


async def skip_lost_revisions(group: Group, store: Store) -> None:
    """Advance the store, as soon as the recovered node leads. Raises RemovedError, GroupError."""
    while True:
        try:
            await group.read()
            if store.format < formats.ADVANCES_REVISIONS:  # Only the operator may raise it: no node can go back then.
                logger.warning("this store was recovered, and reuses revisions until `ctl advance-revision` is run")
            else:
                await group.propose(advance_revision(revision_beyond(store.revision)))
                logger.info("this store was recovered, and goes on from revision %d", store.revision)
        except NotServedError:
            if group.closed:
                raise
        else:
            return


async def note_origin(directory: Path, host: Host, name: str) -> None:
    """Note the origin of the group `name` for the next start, as soon as this node knows it."""
    while not host.founding_of(name):
        await asyncio.sleep(host.options.tick_seconds)
    try:
        await asyncio.to_thread(_write, directory / _FILE, _origin(host, name))
    except OSError as error:
        logger.warning("%s was not written, so run `ctl advance-revision` after a recovery: %s", _FILE, error)


def _origin(host: Host, name: str) -> bytes:
    return f"{host.cluster_id}-{host.founding_of(name):x}\n".encode()


def _write(path: Path, data: bytes) -> None:
    if path.exists() and path.read_bytes() == data:
        return
    part = path.with_suffix(".part")
    part.write_bytes(data)
    sync_directory(part)  # It does the same for a file.
    part.replace(path)
    sync_directory(path.parent)
