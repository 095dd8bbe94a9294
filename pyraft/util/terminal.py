"""Tables and progress bars, as the commands print them."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from pyraft.user_input import printable


def table(head: Sequence[str], rows: Iterable[Sequence[object]], empty: str = "-") -> list[str]:
    """Format a table as aligned lines of text. Empty cells are shown as `empty`."""
    cells = [list(head), *([printable(empty if cell in (None, "") else str(cell)) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in cells]


@contextmanager
def progress_bar(title: str) -> Iterator[Callable[[int, int], None]]:
    """Yield a function that takes the steps done and their total, and shows them if standard error is a terminal."""
    if sys.stderr is None or not sys.stderr.isatty():  # Even a disabled bar starts a thread.
        yield lambda done, total: None
        return
    from tqdm import tqdm

    with tqdm(desc=title, leave=False) as bar:

        def show(done: int, total: int) -> None:
            bar.total = total
            bar.update(done - bar.n)

        yield show
