"""After a recovery or a restore, skip the revisions that lost writes may have used, before serving clients.

A recovery changes the group's origin: its cluster id or its founding number. The node detects this by keeping the last
origin in the file `store-origin`. A restore writes that file with a second line, which stays until the first start:

    CLUSTER_ID-FOUNDING
    restored REVISION
"""

from __future__ import annotations

import asyncio
import logging
import re
from pathlib import Path
from typing import Final

from pyraft.host import Group, Host, NotServedError, RemovedError
from pyraft.host.support import rename, sync_directory
from pyraft.util.workers import to_thread

from ..revisions import revision_beyond
from ..store import Store, advance_revision, formats, raise_format
from ..store.commands import MAX_ADVANCED

logger = logging.getLogger("raftexample")

_FILE: Final = "store-origin"
_RESTORED: Final = re.compile(rb"restored ([0-9]{1,19})\n")


def note_restore(directory: Path, cluster_id: str, founding: int, revision: int) -> None:
    """Make the first start on `directory` skip revisions beyond `revision`, that of the backup. Raises OSError."""
    _write(directory / _FILE, _origin(cluster_id, founding) + b"restored %d\n" % revision)


async def skip_lost_revisions(directory: Path, host: Host, group: Group, store: Store) -> None:
    """Return once the store's revision is beyond all lost writes: at once, unless it was recovered or restored.

    Raises OSError, HostError.
    """
    try:
        noted = (directory / _FILE).read_bytes()
    except FileNotFoundError:
        return
    origin = _origin(host.cluster_id, host.founding_of(group.name))
    if noted == origin:
        return
    restored = _RESTORED.fullmatch(noted.removeprefix(origin))
    logger.info("this store was %s, and serves once it has a quorum", "restored" if restored else "recovered")
    while True:
        try:
            if restored:
                await _skip_once(host, group, store, int(restored[1]))
            else:
                await group.read()
                await group.propose(raise_format(formats.COMMON))
                await group.propose(_skip(store))
        except RemovedError:  # It will serve no key.
            return
        except NotServedError:
            if group.closed:
                raise
            await asyncio.sleep(host.options.tick_seconds)
        else:
            logger.info("the store goes on from revision %d", store.revision)
            return


async def _skip_once(host: Host, group: Group, store: Store, restored: int) -> None:
    """Wait until the leader has skipped the revisions after `restored`, and do so if that is this node.

    A second skip, by a member that starts late, would end the open watches. Raises NotServedError.
    """

    def is_skipped() -> bool:
        return store.oldest_change > restored + 1

    while not is_skipped():
        if group.leader == host.node:
            await group.read(forward=False)  # An earlier leader's skip may not be applied yet.
            if not is_skipped():
                await group.propose(_skip(store), forward=False)
        else:
            await group.read()  # raises if this node has been removed, or has failed
            await asyncio.sleep(host.options.tick_seconds / 10)


def _skip(store: Store) -> bytes:
    return advance_revision(min(revision_beyond(store.revision), MAX_ADVANCED))


async def note_origin(directory: Path, host: Host, name: str) -> None:
    """Save the origin of group `name` for the next start, once this node knows it."""
    while not host.founding_of(name):
        await asyncio.sleep(host.options.tick_seconds)
    try:
        await to_thread(_write, directory / _FILE, _origin(host.cluster_id, host.founding_of(name)))
    except OSError as error:
        logger.warning("%s was not written, so run `ctl advance-revision` after a recovery: %s", _FILE, error)


def _origin(cluster_id: str, founding: int) -> bytes:
    return f"{cluster_id}-{founding:x}\n".encode()


def _write(path: Path, data: bytes) -> None:
    if path.exists() and path.read_bytes() == data:
        return
    part = path.with_suffix(".part")
    part.write_bytes(data)
    sync_directory(part)  # also fsyncs a regular file
    rename(part, path)
    sync_directory(path.parent)
