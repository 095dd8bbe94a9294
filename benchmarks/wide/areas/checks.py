"""The checks of a user's own code: linearizability, and the simulator of own loops, with faults and with a script."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Any

from benchmarks.wide.group import LONE_WRITE
from benchmarks.wide.use import BARE_START, Stopwatch, Use, expect, process
from examples.own_loop.test_simulation import Simulated
from rafttest.linearizability import Get, KeyValue, Operation, Put, check
from rafttest.loop_sim import Group, run


def _history(keys: int, unanswered: float, count: int) -> float:
    """Each call takes effect at a whole second, and overlaps a few others. A share of the writes has no answer."""
    random = Random(count)
    state: dict[int, int] = {}
    history: list[Operation[Any, Any]] = []
    for second in range(count):
        key, begin, end = random.randrange(keys), second - random.uniform(0, 3), second + random.uniform(0, 3)
        if second % 2:
            history.append(Operation(Get(key), state.get(key), begin, end))
        else:
            state[key] = second
            is_lost = unanswered and second % round(2 / unanswered) == 0
            history.append(Operation(Put(key, second), None, begin, math.inf if is_lost else end))
    watch = Stopwatch()
    expect(bool(check(KeyValue(), history)), True)
    return watch.per(count)


def _faults(seconds: int) -> float:
    watch = Stopwatch()
    expect(bool(run(1, program=Simulated(), seconds=seconds, pages=None)), True)
    return watch.per(seconds)


def _script(count: int) -> float:
    async def write(group: Group) -> None:
        for number in range(count):
            await group.call(1, Put(b"a", b"%d" % number))

    watch = Stopwatch()
    expect(bool(run(1, program=Simulated(), script=write, pages=None)), True)
    return watch.per(count)


def uses() -> Iterator[Use]:
    """Yield the checker of histories, and then the simulators."""
    for name, item, size, load in (
        ("linearizability of 100 keys", "call", 2000, partial(_history, 100, 0)),
        ("linearizability of one key", "call", 2000, partial(_history, 1, 0)),
        ("linearizability with unanswered writes", "call", 1000, partial(_history, 1, 0.004)),
        ("sim-loop under faults", "second", 4, _faults),
        ("sim-loop with a script", "write", 50, _script),
    ):
        yield Use(name, item, size, load, LONE_WRITE)
    for words in ("sim --seed 3", "sim-host --seed 3", "view --seed 3"):
        yield Use(f"rafttest {words}", "run", 1, process("-m", "rafttest", *words.split()), BARE_START, grows=False)
