"""The figures of the README, and of the manual's first two benchmarks, are those of the stored results."""

import json
from pathlib import Path
from statistics import geometric_mean

import pytest

from benchmarks.versus.results import Run
from benchmarks.versus.rows import PERCENTILES

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "benchmarks" / "results"
PERFORMANCE = (ROOT / "docs" / "performance.md").read_text(encoding="utf-8")
README = " ".join((ROOT / "README.md").read_text(encoding="utf-8").split())
VERSUS = {result.row.label: result for result in Run.read(RESULTS / "versus.json").results}


def cells(figures):
    return f"| {' | '.join(figures)} |"


def core_ratio(ours, theirs, digits=1):
    """Return the mean of the core's rows, and their range."""
    rows = json.loads((RESULTS / "core" / "last.json").read_text())["rows"]
    times = [row["engines"] for row in rows if row["workload"] == "cluster"]
    ratios = [row[theirs]["median"] / row[ours]["median"] for row in times]
    return f"{geometric_mean(ratios):.{digits}f} ({min(ratios):.{digits}f} to {max(ratios):.{digits}f})"


def test_documented_speed_ratios_of_the_raft_core_match_the_stored_benchmark_results():
    looped, own = ([core_ratio(ours, theirs) for theirs in ("go37", "go36", "rs")] for ours in "LI")
    interpreted = [core_ratio("P", "go37", digits=2)]
    for figures in looped, own, interpreted:
        assert cells(figures) in PERFORMANCE
    for figure in own + interpreted:
        assert f" {figure} times" in README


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
def test_readme_speed_ratios_to_etcd_and_dragonboat_match_the_stored_benchmark_results(load):
    callers = ("1", "256") if "etcd" in load else ("1", "256", "1,024")
    assert cells(f"{VERSUS[f'{load} {count}'].ratio:.1f}" for count in callers) in README
