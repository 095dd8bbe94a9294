"""`ctl status --check` has each leader probe its groups. The verdict is that of `Group.probe`.

A local query must be answered at once, so the asker repeats it, and gets an empty answer while the probe runs.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from pyraft.admin import probe_groups
from pyraft.host import Client, Host, NotServedError, TlsFiles

from .meta.cluster_map import ClusterMap
from .routes import group_name
from .survey import REPORT_NAME, Survey

ASK_PROBE: Final = b"probe "
"""Begins the query `probe NONCE GROUP...`."""

_ASK_SECONDS: Final = 3.0
_POLL_SECONDS: Final = 0.05
_KEPT: Final = 32
"""How many probes a node remembers. One more ends the oldest, whose asker begins again if it still waits."""


class Probes:
    """The probes that a node was asked for."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._tasks: dict[bytes, asyncio.Task[bytes]] = {}

    def answer(self, asked: bytes) -> bytes:
        """Return the faults that this query's probe has found, or nothing while it runs. Raises ValueError."""
        if asked not in self._tasks:
            numbers = [int(word) for word in asked.split()[2:]]
            if len(self._tasks) == _KEPT:
                self._tasks.pop(next(iter(self._tasks))).cancel()
            self._tasks[asked] = asyncio.create_task(self._probe(numbers))
        task = self._tasks[asked]
        return task.result() if task.done() else b""

    async def _probe(self, numbers: Sequence[int]) -> bytes:
        groups, labels = self._host.groups, {group_name(number): number or "meta" for number in numbers}
        found = {name: [f"it is not open on node {self._host.node}"] for name in labels if name not in groups}
        found |= await probe_groups(groups[name] for name in labels if name in groups)
        faults = [f"group {label}: {fault}" for name, label in labels.items() for fault in found.get(name, ())]
        return json.dumps({"faults": faults}).encode()

    async def close(self) -> None:
        """End the probes that still run."""
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)


async def probe(found: ClusterMap, seen: Survey, tls: TlsFiles | None) -> list[str]:
    """Have the leader that was `seen` for each group test its disks and links now, and return the faults."""
    led: defaultdict[int, list[int]] = defaultdict(list)
    for number in found.all_groups():
        led[seen.leader(number)].append(number)

    async def ask(node: int) -> list[str]:
        asked = ASK_PROBE + " ".join([secrets.token_hex(8), *map(str, led[node])]).encode()
        try:
            async with Client([found.nodes[node]], group=REPORT_NAME, seconds=_ASK_SECONDS, tls=tls) as client:
                while not (answer := await client.read(asked)):
                    await asyncio.sleep(_POLL_SECONDS)
            return list(json.loads(answer)["faults"])
        except (NotServedError, KeyError, ValueError) as error:
            return [f"node {node} could not test disks and links: {error}"]

    unknown = [f"node {node} leads a group, but is not in the map yet" for node in led if node not in found.nodes]
    answers = await asyncio.gather(*(ask(node) for node in sorted(led) if node in found.nodes))
    return unknown + [fault for faults in answers for fault in faults]
