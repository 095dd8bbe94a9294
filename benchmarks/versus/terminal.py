"""Tables and the progress bar, as the terminal shows them."""

from __future__ import annotations

from collections.abc import Sequence

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn, TimeRemainingColumn
from rich.table import Table


def progress(console: Console) -> Progress:
    """Return a bar that tells how far a run is."""
    counts = (MofNCompleteColumn(), TimeElapsedColumn(), TimeRemainingColumn())
    return Progress(TextColumn("{task.description:<44}"), BarColumn(), *counts, console=console, transient=True)


def terminal_table(title: str, columns: Sequence[str], lines: Sequence[Sequence[str]]) -> Table:
    """Return a table whose first column is text, and whose others are numbers."""
    table = Table(title=title, title_justify="left")
    for position, name in enumerate(columns):
        table.add_column(name, justify="right" if position else "left", no_wrap=True)
    for line in lines:
        table.add_row(*line)
    return table
