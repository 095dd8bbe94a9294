"""A host with many groups, which writes once to some of them when it is asked to.

    many_node.py ID GROUPS ADMIN PEER PEER PEER

The file `ask` holds "NUMBER FIRST STEP": write to the groups FIRST, FIRST + STEP, and so on. `served` in figures.json
is the NUMBER of the last question whose writes are all applied. Imports nothing of `benchmarks`.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from pyraft.admin import serve_admin
from pyraft.host import Group, Host, HostOptions, NotServedError, Request, new_event_loop, tune_garbage_collector

_PERIOD_SECONDS: Final = 0.5
_WRITERS: Final = 256


class Nothing:
    """A state machine without a state."""

    def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        """See StateMachine."""
        return [b""] * len(requests)

    def capture(self) -> Callable[[], bytes]:
        """See StateMachine."""
        return bytes

    def install(self, data: bytes) -> None:
        """See StateMachine."""


async def write_to(groups: Iterator[Group]) -> None:
    """Write to one group after the other, each until it has served."""
    for group in groups:
        while True:
            with suppress(NotServedError):
                await group.propose(b"x")
                break


async def answer(groups: Sequence[Group], figures: dict[str, int], served: asyncio.Event) -> None:
    """Do what the file `ask` says, for ever. Set `served` after each question."""
    while True:
        asked = Path("ask").read_text(encoding="utf-8") if Path("ask").exists() else "0 0 1"
        number, first, step = map(int, asked.split())
        if number != figures["served"]:
            share = iter(groups[first::step])
            await asyncio.gather(*(write_to(share) for _ in range(_WRITERS)))
            figures["served"] = number
            served.set()
        await asyncio.sleep(_PERIOD_SECONDS / 5)


async def run(arguments: Sequence[str]) -> None:
    """Be a node, for ever."""
    id, count, admin, *peers = arguments
    options = HostOptions(cluster="many", node=int(id), data_dir=Path("data"), founders=dict(enumerate(peers, start=1)))
    async with await Host.open(options) as host, asyncio.TaskGroup() as tasks:
        await serve_admin(host, admin)
        tune_garbage_collector()  # as docs/performance.md advises
        groups = await asyncio.gather(*(host.open_group(f"group-{number}", Nothing()) for number in range(int(count))))
        figures = {"served": 0}
        served = asyncio.Event()
        tasks.create_task(answer(groups, figures, served))
        while not host.failure.done():
            figures["leads"] = sum(group.leader == host.node for group in groups)
            figures["awake"] = sum(not group.driver.is_resting for group in groups)
            clock = {"seconds": asyncio.get_running_loop().time()}
            part = Path("figures.part")
            part.write_text(json.dumps(host.figures() | figures | clock), encoding="utf-8")
            part.replace("figures.json")
            served.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(served.wait(), _PERIOD_SECONDS)
        raise host.failure.result()


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(run(sys.argv[1:]))
