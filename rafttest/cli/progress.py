"""The progress bar of a replay."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

T = TypeVar("T")


def with_bar(files: Sequence[T]) -> tuple[Iterable[T], Callable[[], None]]:
    """Return `files`, which a progress bar counts as they are iterated, and a call that erases the bar."""
    if len(files) == 1 or not sys.stderr.isatty():  # The import would be a quarter of the time of a short replay.
        return files, lambda: None
    from tqdm import tqdm

    bar = tqdm(files, unit=" files", leave=False, disable=None)
    return bar, bar.clear
