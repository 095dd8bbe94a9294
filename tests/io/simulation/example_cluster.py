"""ExampleCluster: nodes of examples/own_loop, and clients that put, retry and get."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Final

from examples.own_loop.pending import TIMEOUT_SECONDS, UnavailableError

from .cluster import Cluster
from .example import Example
from .state import command, tag_in
from .world import World

_KEYS: Final = (b"a", b"b", b"c")
_PUTS_AT_ONCE: Final = 3
"""For one key. Further puts get keys of their own, which keeps the search for a linearization short."""
_PATIENT_SECONDS: Final = TIMEOUT_SECONDS + 1


class ExampleCluster(Cluster):
    """The clients live outside all processes, so they outlast a node's death."""

    def __init__(self, world: World, home: Path) -> None:
        super().__init__(world, home)
        self._putting: Counter[bytes] = Counter()

    def write(self, program: Example | None = None, size: int = 0) -> int:
        self.last_tag += 1
        if program := program or self._any_member():
            self._world.start_task(self._put(program, self.last_tag, size))
        return self.last_tag

    def read(self, program: Example | None = None) -> int:
        self.last_tag += 1
        if program := program or self._any_member():
            self._world.start_task(self._get(program, self.last_tag))
        return self.last_tag

    async def _put(self, program: Example, tag: int, size: int) -> None:
        world, random = self._world, self._world.random
        key = random.choice(_KEYS)
        if self._putting[key] >= _PUTS_AT_ONCE:
            key = b"%d" % tag
        value = command(tag, size // 10)  # within the store's limit
        request_id = random.choice((b"", b"request %d" % tag))
        world.history.began_put(key, tag, world.loop.now)
        self._putting[key] += 1
        may_happen = False
        for _ in range(3 if request_id else 1):
            if tag in world.history.index_of:
                world.count("retries of an applied write")
            seconds = random.choice((world.options.latency, 0.5, _PATIENT_SECONDS, _PATIENT_SECONDS))
            try:
                await program.ask(lambda node: node.put(key, value, request_id), seconds)
            except UnavailableError as error:
                may_happen |= error.may_still_happen
            else:
                may_happen = True
                self._acknowledge(program, tag)
                break
            await asyncio.sleep(random.random())
            program = self._any_member() or program
        self._putting[key] -= 1
        if not may_happen:
            world.history.refused.add(tag)
            world.count("writes refused for certain")

    def _acknowledge(self, program: Example, tag: int) -> None:
        program.last_acknowledged = max(program.last_acknowledged, tag)
        self._world.history.acknowledged_put(tag, self._world.loop.now)
        self._world.note(f"node {program.id} acknowledges write {tag}")
        self._world.count("writes acknowledged")

    async def _get(self, program: Example, tag: int) -> None:
        world = self._world
        key = world.random.choice(_KEYS)
        begin = world.loop.now
        with suppress(UnavailableError):
            value = await program.ask(lambda node: node.get(key), _PATIENT_SECONDS)
            program.reads.last_answered = max(program.reads.last_answered, tag)
            world.history.answered_get(key, None if value is None else tag_in(value), begin, world.loop.now)
            world.count("reads answered")
