"""The figures of the README, and of the manual's first two benchmarks, are those of the stored results."""

import json
import re
from pathlib import Path
from statistics import geometric_mean

import pytest

from benchmarks.versus.results import Run
from benchmarks.versus.rows import PERCENTILES

ROOT = Path(__file__).parents[3]
RESULTS = ROOT / "benchmarks" / "results"
PERFORMANCE = (ROOT / "docs" / "performance.md").read_text(encoding="utf-8")
README = " ".join((ROOT / "README.md").read_text(encoding="utf-8").split())
ROWS = json.loads((RESULTS / "core" / "core.json").read_text())["rows"]
CORE, BATCHING = (
    {row["label"]: row["engines"] for row in ROWS if row["workload"] == name} for name in ("cluster", "batch_append")
)
VERSUS = {result.row.label: result for result in Run.read(RESULTS / "versus.json").results}


def cells(figures):
    return f"| {' | '.join(figures)} |"


def core_rate(build, batch):
    exact = 1e9 / CORE[f"n=3 batch={batch} 128 B"][build]["median"]
    return f"{float(f'{exact:.2g}'):,.0f}"


def core_ratio(ours, theirs, digits=1):
    """Return the mean of the core's rows, and their range."""
    ratios = [row[theirs]["median"] / row[ours]["median"] for row in CORE.values()]
    return f"{geometric_mean(ratios):.{digits}f} ({min(ratios):.{digits}f} to {max(ratios):.{digits}f})"


def test_documented_speed_ratios_of_the_raft_core_match_the_stored_benchmark_results():
    looped, own = ([core_ratio(ours, theirs) for theirs in ("go37", "go36", "rs")] for ours in "LI")
    interpreted = [core_ratio("P", "go37", digits=2)]
    for figures in looped, own, interpreted:
        assert cells(figures) in PERFORMANCE


@pytest.mark.parametrize("batch", [1, 64])
@pytest.mark.parametrize(("build", "name"), [("I", "compiled"), ("P", "interpreted")])
def test_readme_gives_each_core_rate_the_ratios_of_its_own_load(build, name, batch):
    row = CORE[f"n=3 batch={batch} 128 B"]
    ratios = [f"{row[theirs]['median'] / row[build]['median']:.2f}" for theirs in ("go37", "go36", "rs")]
    assert cells([name, str(batch), core_rate(build, batch), *ratios]) in README


def test_published_ratios_to_raft_rs_with_batch_append_are_the_stored_ones():
    row = BATCHING["n=3 batch=64 128 B"]
    own, looped = (f"{row['rs']['median'] / row[build]['median']:.2f}" for build in "IL")
    assert f"the last ratio is {own}" in README
    assert f"{own} times its rate, and `ReadyLoop` {looped}" in " ".join(PERFORMANCE.split())


def test_published_core_rates_are_the_stored_medians_rounded_to_two_digits():
    for build in "LIP":
        assert cells(core_rate(build, batch) for batch in (1, 64)) in PERFORMANCE


def test_documented_variation_between_core_benchmark_runs_equals_the_largest_in_the_stored_results():
    spread = max(max(one["samples"]) / min(one["samples"]) for row in CORE.values() for one in row.values())
    assert f"differ by up to {spread:.1f} times" in PERFORMANCE


@pytest.mark.parametrize("label", [label for label in VERSUS if "p50" in label])
def test_documented_latencies_match_the_medians_of_the_stored_benchmark_results(label):
    for figures in zip(*(VERSUS[label.replace("p50", kind)].shown() for kind in PERCENTILES), strict=True):
        assert cells(figures) in PERFORMANCE


def test_documented_throughputs_match_the_medians_of_the_stored_benchmark_results():
    figures = [figure for one in VERSUS.values() if not one.row.ours.rate for figure in one.shown()]
    assert [figure for figure in figures if cells([figure]) not in PERFORMANCE] == []


@pytest.mark.parametrize(
    "load", ["own_loop / dragonboat: propose", "host / dragonboat: propose", "raftexample / etcd: put"]
)
def test_readme_chart_shows_the_stored_speed_ratios_to_etcd_and_dragonboat(load):
    assert "(benchmarks/results/versus.svg)" in README
    chart = (RESULTS / "versus.svg").read_text(encoding="utf-8")
    callers = ("1", "256") if "etcd" in load else ("1", "256", "1,024")
    labels = "|".join(re.findall(r"<!-- (.*) -->", chart))  # Matplotlib names each text in a comment.
    for one in (VERSUS[f"{load} {count}"] for count in callers):
        assert f"|{one.ratio}|{' / '.join(one.shown()[:2])} a second|" in labels
