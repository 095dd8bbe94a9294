"""Steps of the state machines: records that Hypothesis chooses, shrinks and prints in a few words."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from hypothesis import Phase, settings
from hypothesis import strategies as st

from pyraft.host.log.interface import Record
from rafttest.storage.model import StoreState
from rafttest.storage.moves import next_batch, refused_records
from rafttest.storage.recording import describe
from rafttest.storage.values import Draw


class Step:
    """Records to be written; `refused` says why the last one must be refused, if it must."""

    def __init__(self, records: list[Record], refused: str = "") -> None:
        self.records = records
        self.refused = refused

    def __repr__(self) -> str:
        text = "; ".join(describe(record) for record in self.records)
        return f"{text} <- {self.refused}" if self.refused else text


@st.composite
def steps(draw: st.DrawFn, make: Callable[[Draw], Step]) -> Step:
    """Return what `make` makes of numbers that Hypothesis draws."""
    return make(lambda count: draw(st.integers(0, count - 1)))


def batches(state: StoreState) -> st.SearchStrategy[Step]:
    """Return batches that a store with these contents takes."""
    return steps(lambda draw: Step(next_batch(state, draw)))


def refused_batches(state: StoreState) -> st.SearchStrategy[Step]:
    """Return batches whose last record breaks an invariant."""
    return steps(lambda draw: refused_batch(state, draw))


def refused_batch(state: StoreState, draw: Draw) -> Step:
    """Return a batch whose last record breaks an invariant."""
    batch = next_batch(state, draw)
    wrong = list(refused_records(state.with_batch(batch)))
    reason, record = wrong[draw(len(wrong))]
    return Step([*batch, record], reason)


@contextmanager
def noted_steps() -> Iterator[list[object]]:
    """Yield a list for the steps of a fixed history. An error gets them as notes, as it gets those of Hypothesis."""
    done: list[object] = []
    try:
        yield done
    except Exception as error:
        for step in done:
            error.add_note(str(step))
        raise


def chosen(options: settings | None) -> settings:
    """Return `options`, or those of the profile in use; steps take longer than Hypothesis expects, and are explained by
    themselves.
    """
    if options is None:
        options = settings(deadline=None, phases=[phase for phase in settings().phases if phase is not Phase.explain])
    return settings(options, report_multiple_bugs=False)
