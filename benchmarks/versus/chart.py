"""A run as one picture: how many times as good as etcd and dragonboat ours is, row by row."""

from __future__ import annotations

import textwrap
from pathlib import Path
from typing import Final

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from benchmarks.versus.results import Result, Run
from benchmarks.versus.rows import DELETE, FAILOVER, STARTS, Load

_PANELS: Final = {
    ("raftexample", "etcd"): ("raftexample, the key-value store, beside etcd", "#1b6ca8"),
    ("host", "dragonboat"): ("pyraft.host, the library, beside dragonboat", "#2a9d5c"),
    ("own_loop", "dragonboat"): ("examples/own_loop, on RawNode, beside dragonboat", "#b5651d"),
    ("own_loop counting", "dragonboat"): ("the same with a store that only counts, like dragonboat's", "#d9a066"),
}
_KINDS: Final = {
    "put": "writes",
    "get": "linearizable reads",
    "stale_get": "stale reads",
    DELETE: "deletions",
    "txn": "transactions",
    "page": "pages of ten keys",
    "watched_put": "writes that 100 watches show",
}
_LONGEST: Final = 3.0
"""A longer bar ends in an arrow, so that it does not squeeze the others."""
_GREY: Final = "#57606a"
_BAR_INCHES: Final = 0.26


def write(path: Path, run: Run) -> None:
    """Draw a panel for each pair. The picture has its own white ground, so the page's colour does not matter."""
    mpl.rcParams["svg.hashsalt"] = "pyraft"  # the same run gives the same file
    # By default, raftexample makes far fewer snapshots than etcd, so those rows would flatter it.
    shown = [one for one in run.results if not (one.row.ours.default_snapshots or one.row.ours.is_cost)]
    panels = {sides: found for sides in _PANELS if (found := [one for one in shown if _sides(one) == sides])}
    if not panels:
        raise ValueError("the run has no row of etcd or dragonboat")
    heights = [len(results) for results in panels.values()]
    figure = Figure(figsize=(9, 2 + _BAR_INCHES * sum(heights)), facecolor="white")
    figure.set_layout_engine("constrained", w_pad=0.12, h_pad=0.08)
    every = figure.subplots(len(panels), sharex=True, squeeze=False, height_ratios=heights)[:, 0]
    for axes, (sides, results) in zip(every, panels.items(), strict=True):
        _draw(axes, results, *_PANELS[sides])
    every[-1].set_xlabel("times as good as the peer (more requests a second, or less time)", fontsize=9)
    figure.supxlabel(textwrap.fill(_caption(run, panels), 150), x=0.01, ha="left", fontsize=8, color=_GREY)
    figure.savefig(path, format="svg", metadata={"Date": None})


def _sides(result: Result) -> tuple[str, str]:
    return result.row.ours.side, result.row.theirs.side


def _draw(axes: Axes, results: list[Result], title: str, colour: str) -> None:
    for place, one in enumerate(results):
        ratio = one.times_as_good
        length, lowest, highest = (min(figure, _LONGEST) for figure in ratio)
        axes.barh(place, length, height=0.68, color=colour)
        axes.plot((lowest, highest), (place, place), color="black", linewidth=0.8, marker="|", markersize=5)
        if ratio.median > _LONGEST:
            axes.plot(length, place, marker=9, markersize=12, color=colour)  # 9: an arrow with its base at the point
        end = (max(highest, 1), place)
        axes.annotate(str(ratio), end, (14, 0), textcoords="offset points", va="center", fontsize=8)
        figures = " / ".join(one.shown()) + (" ms" if one.row.ours.is_time else " a second")
        axes.text(1.01, place, figures, transform=axes.get_yaxis_transform(), va="center", fontsize=8, color=_GREY)
    axes.text(1.01, 1.02, "ours / theirs", transform=axes.transAxes, fontsize=8, color=_GREY)
    axes.axvline(1.0, color="black", linewidth=1)
    axes.set_yticks(range(len(results)), [_name(one.row.ours) for one in results], fontsize=9)
    axes.set_ylim(len(results) - 0.4, -0.6)
    axes.set_xlim(0, _LONGEST + 1.2)
    axes.set_xticks(range(int(_LONGEST) + 1))
    axes.tick_params(axis="y", length=0)
    axes.spines[["top", "right"]].set_visible(False)
    axes.set_title(title, loc="left", fontsize=10, fontweight="bold")


def _name(load: Load) -> str:
    if load.kind == FAILOVER:
        return "next write after kill -9 of the leader"
    if load.rate or load.kind in STARTS:
        return load.label
    plural = "" if load.clients == 1 else "s"
    if load.kind not in _KINDS:
        return f"{load.kind}, {load.clients:,} caller{plural}"
    size = "" if load.value_bytes == Load.value_bytes else f" of {load.value_bytes // 1024} KiB"
    node = " at a follower" if load.at_follower else ""
    return f"{_KINDS[load.kind]}{size}{node}, {load.clients:,} client{plural}"


def _caption(run: Run, panels: dict[tuple[str, str], list[Result]]) -> str:
    rows = [one.row for results in panels.values() for one in results]
    titles = "; ".join(
        run.sides[name] for name in dict.fromkeys(load.side for r in rows for load in (r.ours, r.theirs))
    )
    setup = (
        "Three nodes on one machine, each syncing its log. A bar is the median round, and its line spans the lowest "
        "and the highest. Latencies are with forced snapshots."
    )
    return f"{setup} {run.where} Builds: {titles}."
