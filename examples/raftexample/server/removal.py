"""Decides when a removed node may exit. The other voters may need its vote until they know of the removal."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from pyraft.host import Group, Host

from ..client import Client, ProtocolError, RefusedError, UnknownOutcomeError
from ..security.credentials import reader_token
from ..settings import Settings

logger = logging.getLogger("raftexample")

_PAUSE_SECONDS: Final = 0.5
_ANSWER_SECONDS: Final = 2.0


async def wait_until_removed(host: Host, group: Group, settings: Settings) -> None:
    """Wait until this node has been removed and a majority of the other voters know it."""
    while True:
        await asyncio.sleep(_PAUSE_SECONDS)
        if group.is_removed:
            others = group.members.voters - {host.node}
            if 2 * sum(await asyncio.gather(*(_knows(host, id, settings) for id in others))) > len(others):
                logger.info("this node was removed from the cluster, and ends")
                return


async def _knows(host: Host, id: int, settings: Settings) -> bool:
    """Return whether node `id` has applied this node's removal.

    Its status shows that at once. If that cannot be read, it shows after half a minute, when `id` refuses this node.
    Only a reader's token is sent, because it opens nothing but the data that a member has anyway.
    """
    peer = host.peers().get(id)
    if peer is not None and "has been removed" in (peer.problem or ""):
        return True
    try:
        url = host.addresses_of(id).client_address
        is_downgrade = settings.cert_file is not None and not url.lower().startswith("https://")
        token = "" if is_downgrade else reader_token(settings.tokens_file)
        async with Client(
            {id: url}, seconds=_ANSWER_SECONDS, token=token, authority=settings.trusted_ca_file
        ) as client:
            status = await client.status(id)
    except (RefusedError, UnknownOutcomeError, ProtocolError, KeyError, OSError, ValueError):
        return False
    return status.id == id and id in status.members and host.node not in status.members
