"""The processor time of listing 9,000 records with an unknown field, beside that of listing them without it.

The two lists take turns on one node, without a network. The exit status is 1 if a median ratio is above 3.
"""

from __future__ import annotations

import sys
import time
from dataclasses import dataclass
from statistics import median
from typing import Any, Final

from pyraft.service import Service, Table, Transaction
from rafttest.service import run, start_cluster

PAGES: Final = 9
PAGE_SIZE: Final = 1000
ROUNDS: Final = 9
MAX_RATIO: Final = 3


@dataclass
class Line:
    """A record without others in it."""

    item: str
    count: int


@dataclass
class Order:
    """A record with others in it."""

    buyer: str
    lines: list[Line]


async def fill(tx: Transaction, table: Table[Any], page: int, record: dict[str, Any]) -> None:
    """Write one page of records."""
    for number in range(PAGE_SIZE):
        tx.set(table, f"{page}/{number}", record)


async def measure(kind: type, record: dict[str, Any]) -> float:
    """Print the times for one class, and return their median ratio."""
    node = (await start_cluster(Service(), size=1, replay=False))[1].node
    for page in range(PAGES):
        await node.transact(fill, Table("known/", dict), page, record)
        await node.transact(fill, Table("wider/", dict), page, record | {"fax": ""})
    known: list[float] = []
    wider: list[float] = []
    for _ in range(ROUNDS):
        for prefix, seconds in (("known/", known), ("wider/", wider)):
            table: Table[Any] = Table(prefix, kind)
            began = time.process_time()
            count = len(await node.table(table).items())
            seconds.append(time.process_time() - began)
            if count != PAGES * PAGE_SIZE:
                raise RuntimeError(f"{count} records were listed, not {PAGES * PAGE_SIZE}")
    ratio = median(slow / fast for slow, fast in zip(wider, known, strict=True))
    print(f"{kind.__name__}: {median(known):.3f} s without, {median(wider):.3f} s with; ratio {ratio:.2f}")
    return ratio


if __name__ == "__main__":
    line = {"item": "tea", "count": 1}
    ratios = [run(measure(Line, line)), run(measure(Order, {"buyer": "Ada", "lines": [line] * 3}))]
    sys.exit(max(ratios) > MAX_RATIO)
