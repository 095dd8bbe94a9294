"""Small test values for the size thresholds at which a service splits its work or takes another code path.

All nodes and clients of a run use the same values, because some thresholds affect what a logged command does. None of
the patched modules is ever compiled.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import Final

_SMALL: Final[Mapping[str, tuple[int, ...]]] = {
    "pyraft.service.encoding.fingerprint._WINDOW": (1, 3),
    "pyraft.service.encoding.fingerprint._WINDOW_COLUMNS": (1, 2),
    "pyraft.service.statemachine.machine._ENTRIES_A_WINDOW": (1, 16),
    "pyraft.service.server.node._LARGE_BYTES": (20,),
    "pyraft.service.statemachine.snapshots._SLICE": (1, 3, 16),
    "pyraft.service.encoding.msgpack_stream._SKIPPED_AT_ONCE": (50,),
    "pyraft.service.tables.attempt._FEW": (0, 2),
    "pyraft.service.store.commits._MAX_CHANGED": (1, 4),
    "pyraft.service.store.commits.PAGE_BYTES": (1, 80),
    "pyraft.service.tables.contention._MAX_KEYS": (0, 1),
    "pyraft.service.tables.contention._MAX_NAMES": (1, 2),
    "pyraft.service.store.watch_feeds.MAX_FEED_BYTES": (1200, 5000),
    "pyraft.service.store.key_queries._CHANGES_AT_ONCE": (2, 5),
    "pyraft.service.store.key_queries.PAGE_BYTES": (30, 200),
    "pyraft.service.kv.keys._DECODED_AT_ONCE": (1, 3),
    "pyraft.service.store.snapshot._PIECE_BYTES": (1, 300),
    "pyraft.service.store.state.AT_ONCE": (1, 3),
}
_SHORT_HISTORY: Final[Mapping[str, tuple[int, ...]]] = {
    "pyraft.blocks.history.MAX_EVENTS": (4, 12),
    "pyraft.blocks.history.MAX_BYTES": (60, 200),
    "pyraft.service.store.watch_feeds.MAX_FORGOTTEN_BYTES": (0, 70_000),
}
_SHARE: Final = 0.7
"""The probability that a threshold is lowered. Not all are, since one small value can hide another's code path."""


def draw_thresholds(random: Random) -> dict[str, int]:
    """Return small values for a random subset of the thresholds, keyed by dotted name."""
    return _draw(random, _SMALL)


def draw_short_history(random: Random) -> dict[str, int]:
    """Return random small limits for the change history. Not for the main cluster, whose checker needs the full
    history.
    """
    return _draw(random, _SHORT_HISTORY)


def _draw(random: Random, choices: Mapping[str, tuple[int, ...]]) -> dict[str, int]:
    return {name: random.choice(values) for name, values in choices.items() if random.random() < _SHARE}
