"""Joining: a member adds the nodes that ask it to be let in."""

from __future__ import annotations

import asyncio
import logging

from pyraft.host import ChangeRefusedError, Group, Host, HostError

logger = logging.getLogger(__name__)


async def add_joiners(host: Host, group: Group) -> None:
    """Add one joiner after the other, until cancelled. A joiner asks again and again, so nothing is retried here."""
    asking: asyncio.Queue[tuple[int, str]] = asyncio.Queue(1)
    host.watch_joiners(lambda node, address: None if asking.full() else asking.put_nowait((node, address)))
    refused = ""
    while True:
        id, address = await asking.get()
        if id in group.members.ids:
            continue
        try:
            await group.change(add={id: address}, wait=False)
        except ChangeRefusedError as error:
            if refused != (text := f"node {id} at {address} asks to join, and cannot be added: {error}"):
                logger.warning("%s", text)
            refused = text
        except HostError as error:
            logger.info("node %d at %s asks to join, and has to wait: %s", id, address, error)
        else:
            logger.info("node %d at %s has asked to join; it becomes a voter when it has caught up", id, address)
