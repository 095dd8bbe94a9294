"""The manual's headline figures are those of the stored results."""

import json
from pathlib import Path
from statistics import geometric_mean

from benchmarks.versus.results import Run

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "benchmarks" / "results"
PERFORMANCE = (ROOT / "docs" / "performance.md").read_text(encoding="utf-8")


def test_the_ratios_of_the_core():
    rows = json.loads((RESULTS / "core" / "last.json").read_text())["rows"]
    times = [row["engines"] for row in rows if row["workload"] == "cluster"]

    def ratio(ours, theirs):
        return geometric_mean(row[theirs]["median"] / row[ours]["median"] for row in times)

    looped, own = ([f"{ratio(ours, theirs):.1f}" for theirs in ("go37", "go36", "rs")] for ours in "LI")
    interpreted = [f"{ratio('P', 'go37'):.2f}"]
    for figures in looped, own, interpreted:
        assert f"| {' | '.join(figures)} |" in PERFORMANCE
    for figure in own + interpreted:
        assert f" {figure} times" in (ROOT / "README.md").read_text(encoding="utf-8")


def test_the_latencies_with_default_snapshots():
    percentiles = Run.read(RESULTS / "180-seconds" / "versus.json").results
    for side in "ours", "theirs":
        p50, p99, p999 = (getattr(one, side)[0] for one in percentiles)
        assert f"| default, {p50.snapshots} | {p50.figure:.1f} | {p99.figure:.0f} | {p999.figure:.0f} |" in PERFORMANCE
