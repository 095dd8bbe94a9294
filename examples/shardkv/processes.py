"""Processes: starts, stops and kills the nodes of a cluster on this machine."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyraft.host import NotServedError
from pyraft.processes import Child, Supervisor
from pyraft.util.command import import_root
from pyraft.util.native import remove_tree

from .meta.changes import RefusedError
from .routes import Routes
from .slots import META

MEMBERS: Final = 3
"""Members per group, if there are enough hosts."""

_SOURCE: Final = import_root(__package__)
_LOOK_SECONDS: Final = 0.2


class Processes(Supervisor[Child]):
    """Runs nodes 1 to `hosts`, each in a subdirectory of `directory`, and prefixes their log lines with their ids."""

    def __init__(
        self,
        directory: Path,
        hosts: int,
        port: int,
        peer_port: int,
        http: str = "",
        *,
        options: Sequence[str] = (),
        spares: int = 0,
    ) -> None:
        """Assign consecutive client ports from `port`, and peer ports from `peer_port`.

        `http` is the address of node 1's map page, if any. `options` adds arguments to `serve`. `spares` is the number
        of extra nodes, with the next ids, that are not initial members.
        """
        self.directory = directory.absolute()
        self.servers = {id: f"127.0.0.1:{port + id - 1}" for id in range(1, hosts + spares + 1)}
        self.founders = list(range(1, hosts + 1))
        cluster = ",".join(f"{id}=127.0.0.1:{peer_port + id - 1}" for id in self.founders)
        common = ("--cluster", cluster, "--servers", ",".join(self.servers[id] for id in self.founders), *options)
        nodes = {}
        for id, server in self.servers.items():
            own = ["--id", str(id), "--listen", server, "--data-dir", str(self.directory / f"node-{id}")]
            own += ("--advertise", f"127.0.0.1:{peer_port + id - 1}") if id > hosts else ()
            own += ("--http", http) if http and id == 1 else ()
            nodes[id] = Child((sys.executable, "-m", __package__, "serve", *own, *common), cwd=_SOURCE)
        super().__init__(nodes)

    def delete_data(self) -> None:
        """Delete the directories of these nodes, and nothing else that is in `directory`."""
        for id in self.servers:
            remove_tree(self.directory / f"node-{id}", ignore_errors=True)


async def found_groups(routes: Routes, hosts: int, groups: int) -> None:
    """Create `groups` groups across the hosts once all have reported, unless groups exist.

    Return when every slot has an owner.
    """
    while not routes.map.groups or META in routes.map.owners:
        with suppress(NotServedError, RefusedError):  # no leader yet, or another client created them first
            found = await routes.refresh()
            if not found.groups and len(found.nodes) >= hosts:
                await routes.change(_first_groups(sorted(found.nodes), groups), found.version)
        await asyncio.sleep(_LOOK_SECONDS)


def _first_groups(nodes: list[int], groups: int) -> str:
    """Return the `join` command for the initial groups, rotating each member list by one node."""
    members = min(MEMBERS, len(nodes))
    lists = ((nodes[(first + place) % len(nodes)] for place in range(members)) for first in range(groups))
    return f"join {' '.join(','.join(map(str, one)) for one in lists)}"
