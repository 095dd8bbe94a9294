"""Processes: starts, stops and kills the nodes of a cluster on this machine."""

from __future__ import annotations

import asyncio
import shutil
import sys
from asyncio.subprocess import PIPE, Process
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyraft.command import import_root
from pyraft.host import NotServedError

from .meta.changes import RefusedError
from .routes import Routes
from .slots import META

MEMBERS: Final = 3
"""Members of each group, if there are so many hosts."""

_SOURCE: Final = import_root(__package__)
_LOOK_SECONDS: Final = 0.2
_STOP_SECONDS: Final = 10.0


class Processes:
    """Nodes 1 to `hosts`, each with a directory below `directory`. Each line of their logs is printed after the node's
    id.
    """

    def __init__(self, directory: Path, hosts: int, port: int, peer_port: int, http: str = "") -> None:
        """Use `port` and those that follow for clients, `peer_port` and those that follow between nodes. `http`: where
        node 1 shows the map, if it is to.
        """
        self._http = http
        self.directory = directory.absolute()
        self.servers = {id: f"127.0.0.1:{port + id - 1}" for id in range(1, hosts + 1)}
        self.running: dict[int, Process] = {}
        self._cluster = ",".join(f"{id}=127.0.0.1:{peer_port + id - 1}" for id in self.servers)
        self._logs: set[asyncio.Task[None]] = set()

    def delete_data(self) -> None:
        """Delete the directories of these nodes, and nothing else that is in `directory`."""
        for id in self.servers:
            shutil.rmtree(self.directory / f"node-{id}", ignore_errors=True)

    async def start(self, id: int) -> Process:
        """Start a node, for the first time or again."""
        self.directory.mkdir(parents=True, exist_ok=True)
        own = ("--id", str(id), "--listen", self.servers[id], "--data-dir", str(self.directory / f"node-{id}"))
        common = ("--cluster", self._cluster, "--servers", ",".join(self.servers.values()))
        page = ("--http", self._http) if self._http and id == 1 else ()
        command = (sys.executable, "-m", __package__, "serve", *own, *common, *page)
        process = self.running[id] = await asyncio.create_subprocess_exec(*command, cwd=_SOURCE, stderr=PIPE)
        log = asyncio.create_task(self._follow(id, process))
        self._logs.add(log)
        log.add_done_callback(self._logs.discard)
        return process

    async def _follow(self, id: int, process: Process) -> None:
        """Print the log of a node until it ends."""
        assert process.stderr is not None
        async for line in process.stderr:
            print(f"{id} | {line.decode(errors='replace').rstrip()}", flush=True)
        print(f"node {id} has ended with exit code {await process.wait()}", flush=True)

    async def kill(self, id: int) -> None:
        """End a node at once: it has no say in it."""
        process = self.running.pop(id)
        process.kill()
        await process.wait()

    async def stop(self) -> None:
        """End all nodes in good order, or those that take too long at once."""
        for process in self.running.values():
            with suppress(ProcessLookupError):
                process.terminate()
        waiting = [asyncio.create_task(process.wait()) for process in self.running.values()]
        if waiting:
            await asyncio.wait(waiting, timeout=_STOP_SECONDS)
        for process in self.running.values():
            with suppress(ProcessLookupError):
                process.kill()
        if self._logs:
            await asyncio.wait(self._logs)
        self.running.clear()


async def found_groups(routes: Routes, hosts: int, groups: int) -> None:
    """Let `groups` join once all hosts are there, spread over them, unless there are groups; return when every slot has
    an owner.
    """
    while not routes.map.groups or META in routes.map.owners:
        with suppress(NotServedError, RefusedError):  # not yet; or somebody else was quicker
            found = await routes.refresh()
            if not found.groups and len(found.nodes) >= hosts:
                await routes.change(_first_groups(sorted(found.nodes), groups), found.version)
        await asyncio.sleep(_LOOK_SECONDS)


def _first_groups(nodes: list[int], groups: int) -> str:
    """Return the command by which groups join; each begins with another node."""
    members = min(MEMBERS, len(nodes))
    lists = ((nodes[(first + place) % len(nodes)] for place in range(members)) for first in range(groups))
    return f"join {' '.join(','.join(map(str, one)) for one in lists)}"
