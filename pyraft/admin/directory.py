"""Discovery of the other nodes' admin ports.

Each node announces its admin URL in its groups, encoded as a feature name. So an operator needs only one address, and
nodes need no configured list. A loopback URL is announced only if the node's peer address is on loopback too.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from pyraft.admin.addresses import is_loopback, is_wildcard, split
from pyraft.host import Group, Host, NotServedError
from pyraft.net.resolver import join_address

logger = logging.getLogger("pyraft.admin")

_PREFIX: Final = "admin port "
_SECONDS: Final = 1.0
_GROUPS_PER_BATCH: Final = 100


async def in_turns(groups: Iterable[Group]) -> AsyncIterator[Group]:
    """Yield `groups`, pausing for the event loop after each batch so that thousands of groups cannot delay
    heartbeats.
    """
    for count, group in enumerate(list(groups), 1):
        yield group
        if count % _GROUPS_PER_BATCH == 0:
            await asyncio.sleep(0)


def admin_urls(group: Group) -> dict[int, str]:
    """Return the URLs that the members of `group` have announced, by id."""
    found = {}
    for id, levels in group.announcements().items():
        for name in (name for name in levels if name.startswith(_PREFIX)):
            with suppress(ValueError):
                scheme, host, port = split(name.removeprefix(_PREFIX))
                found[id] = f"{scheme or 'http'}://{join_address(host, port)}"
    return found


async def announce(host: Host, url: str) -> None:
    """Announce the admin port's `url` in all current and future groups, until the task is cancelled."""
    scheme, name, port = split(url)
    own = split(host.address)[1]
    if is_loopback(name) and not is_loopback(own):
        return
    feature = f"{_PREFIX}{scheme}://{join_address(own if is_wildcard(name) else name, port)}"
    done: WeakSet[Group] = WeakSet()
    try:
        while True:
            async for group in in_turns(group for group in host.groups.values() if group not in done):
                done.add(group)
                _announce(group, feature, 1)
            await asyncio.sleep(_SECONDS)
    except ValueError as error:
        logger.warning("cannot announce this admin port to other nodes, so add it to --admin: %s", error)
    finally:
        for group in done:
            with suppress(ValueError):
                _announce(group, feature, 0)


def _announce(group: Group, feature: str, level: int) -> None:
    with suppress(NotServedError):  # the group has been closed
        group.announce(feature, level)
