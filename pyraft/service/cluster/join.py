"""Makes a node that was started with `join` a voter, without an operator.

1. The joining node asks a member for admission, and the member adds it as a learner.
2. Once the node has applied the whole log, it promotes itself to voter.

So a node whose code cannot apply the log never counts toward a quorum.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from pyraft.host import ChangeRefusedError, Group, Host, HostError, NotServedError, RemovedError
from pyraft.service.cluster.bootstrap import Template

logger = logging.getLogger("pyraft.service.joining")

_PAUSE_TICKS: Final = 2


async def add_joiners(host: Host, group: Group, template: Template | None = None) -> None:
    """On a member, add joining nodes one at a time until cancelled. A node repeats its request until admitted."""
    asking: asyncio.Queue[tuple[int, str, int]] = asyncio.Queue(16)

    def note_joiner(id: int, address: str) -> None:
        if not asking.full():
            asking.put_nowait((id, address, group.members.version))

    host.watch_joiners(note_joiner)
    refused = ""
    while True:
        id, address, version = await asking.get()
        try:
            await group.read()
            if id in group.announcements():  # already a member, or being added
                continue
            if template is None:
                await group.change(learners={id: address}, version=(version := group.members.version), wait=False)
            else:
                await template.add(id, address, version)
            logger.info("node %d at %s has asked to join, and is added", id, address)
        except ChangeRefusedError as error:
            text = f"node {id} at {address} asks to join, and cannot be added: {error}"
            if text != refused and group.members.version == version:
                logger.warning("%s", refused := text)
        except HostError as error:
            logger.info("node %d at %s asks to join, and has to wait: %s", id, address, error)


async def become_voter(host: Host, group: Group) -> None:
    """On a joining node, wait until it is a learner and has caught up, then promote it to voter."""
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
