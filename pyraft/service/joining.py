"""Joining: a node that was started with `join` becomes a voter without an operator.

    the joiner asks a member to be let in     the member adds it as a learner
    the joiner has applied the whole log      it makes itself a voter

So a joiner whose program cannot apply the log never counts for a quorum.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from pyraft.host import ChangeRefusedError, Group, Host, HostError, NotServedError, RemovedError

logger = logging.getLogger(__name__)

_PAUSE_TICKS: Final = 2


async def add_joiners(host: Host, group: Group) -> None:
    """On a member: add one joiner after the other, until cancelled. A joiner asks until it is let in."""
    asking: asyncio.Queue[tuple[int, str]] = asyncio.Queue(16)
    host.watch_joiners(lambda node, address: None if asking.full() else asking.put_nowait((node, address)))
    refused = ""
    while True:
        id, address = await asking.get()
        try:
            await group.read()
            if id not in group.announcements():  # it has the members, and those that are being added
                await group.change(learners={id: address}, version=(version := group.members.version), wait=False)
                logger.info("node %d at %s has asked to join, and is added", id, address)
        except ChangeRefusedError as error:
            text = f"node {id} at {address} asks to join, and cannot be added: {error}"
            if text != refused and group.members.version == version:
                logger.warning("%s", refused := text)
        except HostError as error:
            logger.info("node %d at %s asks to join, and has to wait: %s", id, address, error)


async def become_voter(host: Host, group: Group) -> None:
    """On a joiner: wait until it is a learner and has caught up, then make it a voter."""
    while host.node not in group.members.voters:
        try:
            if host.node in group.members.learners:
                await group.read()
                await group.change(add={host.node: ""})
                continue
        except RemovedError:
            return
        except (NotServedError, ChangeRefusedError) as error:
            logger.info("this node cannot become a voter yet: %s", error)
        await asyncio.sleep(_PAUSE_TICKS * host.options.tick_seconds)
    logger.info("this node is a voter; the voters are %s", sorted(group.members.voters))
