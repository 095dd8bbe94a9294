"""Borders of invariants: pairs of histories, the last that an invariant allows and the first that it does not."""

from __future__ import annotations

from collections.abc import Callable

from sim_histories import FOLLOWER, MadeHistory, entry

from raftpb.message import ConfState, HardState, Snapshot, SnapshotMetadata

THREE = ConfState((1, 2, 3))
History = Callable[[MadeHistory], object]
BORDERS: dict[str, tuple[str, History, History]] = {}
"""By a name: the invariant, what it still allows, what is one step beyond."""


def border(invariant: str, beyond: History) -> Callable[[History], History]:
    """The decorated history is allowed; `beyond` breaks `invariant`."""

    def note(allowed: History) -> History:
        name = f"{invariant}-{allowed.__name__.removeprefix('_')}"
        assert name not in BORDERS
        BORDERS[name] = (invariant, allowed, beyond)
        return allowed

    return note


def of_views(invariant: str, name: str, allowed: Callable[[], object], beyond: Callable[[], object]) -> None:
    """The same for invariants that need no scenario."""
    BORDERS[f"{invariant}-{name}"] = (invariant, lambda _: allowed(), lambda _: beyond())


def snapshot_at(made: MadeHistory, index: int, term: int, conf: ConfState = THREE) -> Snapshot:
    return Snapshot(made.checker.states[index], SnapshotMetadata(conf, index, term))


def writes_of_a_follower(made: MadeHistory, n: int, term: int, last: int, synced: bool = True) -> None:
    made.shows(n, FOLLOWER, term, last=last)
    made.writes(n, [entry(index, term) for index in range(3, last + 1)], HardState(term, 1, 2), synced)
