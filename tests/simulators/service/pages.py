"""A transaction that reads pages between its own writes, and compares each page with the individually read keys."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from pyraft.service import Table, Transaction
from tests.simulators.service.invariants import Checker

_TABLE: Final = Table("pages/", int)
_KEYS: Final = "abcdef"


async def read_pages(tx: Transaction, checker: Checker, random: Random) -> None:
    """Write and delete random keys, and check the pages read in between."""
    values = await asyncio.gather(*(tx.get(_TABLE, key) for key in _KEYS))
    expected = {key: value for key, value in zip(_KEYS, values, strict=True) if value is not None}
    for number in range(3):
        for key in random.sample(_KEYS, 2):
            if key in expected and random.random() < 0.7:
                tx.delete(_TABLE, key)
                del expected[key]
            else:
                tx.set(_TABLE, key, number)
                expected[key] = number
        after = random.choice((None, None, *_KEYS))
        limit = random.choice((None, 1, 1, 2, 3))
        page = await tx.items(_TABLE, after=after, limit=limit)
        following = sorted(pair for pair in expected.items() if pair[0] > (after or ""))
        pairs = following[:limit]
        due = (pairs, len(following) > len(pairs), pairs[-1][0] if pairs else after)
        got = (list(page.items()), page.more, page.last)
        checker.note(f"page {got}", "pages around own writes")
        if got != due:
            checker.report("P33", f"items(after={after!r}, limit={limit}) of {expected} gives {got}; expected {due}")
