"""The run as a picture: requests a second, slowest latencies and processor time, by the number of clients."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, NullFormatter

from benchmarks.cluster_load.measure import Results, Sample
from benchmarks.plots import plain_numbers

_COLOURS: Final = {"I": "#e08a1e", "P": "#9b9b9b", "S": "#2a9d5c", "pysync": "#b5462f"}
_PANELS: Final[dict[str, Callable[[Sample], float]]] = {
    "{} a second": lambda sample: sample.a_second,
    "p99 of {}, ms": lambda sample: sample.p99,
    "CPU µs of three nodes, {}": lambda sample: (
        sample.cpu_microseconds["leader"] + 2 * sample.cpu_microseconds["follower"]
    ),
}
_KINDS: Final = {"put": "writes", "get": "reads"}


def write(path: Path, results: Results) -> None:
    """Draw the closed loops: a row of panels for writes, and one for reads."""
    mpl.rcParams["svg.hashsalt"] = "pyraft"  # the same run gives the same file
    kinds = [kind for kind in _KINDS if any(load.kind == kind and not load.rate for load in results)]
    if not kinds:
        return
    figure = Figure(figsize=(11, 3.4 * len(kinds)), layout="constrained")
    panels = figure.subplots(len(kinds), len(_PANELS), squeeze=False)
    for row, kind in zip(panels, kinds, strict=True):
        for axes, (title, value) in zip(row, _PANELS.items(), strict=True):
            _draw(axes, results, kind, value)
            axes.set_title(title.format(_KINDS[kind]), fontsize=10)
    panels[0][0].legend(fontsize=8)
    figure.savefig(path, format="svg", metadata={"Date": None})


def _draw(axes: Axes, results: Results, kind: str, value: Callable[[Sample], float]) -> None:
    """Draw a line for each system."""
    loads = sorted((load for load in results if load.kind == kind and not load.rate), key=lambda load: load.clients)
    for name in dict.fromkeys(name for load in loads for name in results[load]):
        found = [(load.clients, results[load][name].median(value)) for load in loads if name in results[load]]
        drawn = [(clients, figure) for clients, figure in found if figure]
        if drawn:
            is_before = name not in _COLOURS
            colour = _COLOURS.get(name.removesuffix("0"), "black")
            axes.plot(*zip(*drawn, strict=True), "--" if is_before else "-", marker="o", color=colour, label=name)
    axes.set_xscale("log")
    axes.set_yscale("log")
    axes.set_xticks([load.clients for load in loads])
    plain_numbers(axes.yaxis)
    axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,g}"))
    axes.xaxis.set_minor_formatter(NullFormatter())
    axes.set_xlabel("clients", fontsize=8)
