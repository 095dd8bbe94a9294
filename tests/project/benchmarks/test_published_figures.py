"""The figures of the README and of the manual are those of the stored results."""

import json
import re
from pathlib import Path

import pytest

from benchmarks.ratios import Ratio
from benchmarks.versus.results import Run

ROOT = Path(__file__).parents[3]
RESULTS = ROOT / "benchmarks" / "results"
PERFORMANCE = (ROOT / "docs" / "performance.md").read_text(encoding="utf-8")
README = " ".join((ROOT / "README.md").read_text(encoding="utf-8").split())
CORE = {
    (row["workload"], row["label"]): row["engines"] for row in json.loads((RESULTS / "core.json").read_text())["rows"]
}
VERSUS = {result.row.label: result for result in Run.read(RESULTS / "versus.json").results}
PEERS = {
    "etcd raft v3.7.0": ("go37", "cluster"),
    "etcd raft v3.6.0": ("go36", "cluster"),
    "raft-rs": ("rs", "cluster"),
    "raft-rs's best, `batch_append`": ("rs", "batch_append"),
}


def cells(*figures):
    return f"| {' | '.join(map(str, figures))} |"


def engines(batch, workload="cluster"):
    return CORE[workload, f"n=3 batch={batch} 128 B"]


def core_rate(build, batch):
    exact = 1e9 / engines(batch)[build]["median"]
    return f"{float(f'{exact:.2g}'):,.0f}"


def core_ratio(build, batch, peer, workload):
    row = engines(batch, workload)
    return Ratio.of(row[peer]["samples"], row[build]["samples"])


def figures_under(heading):
    """Return the last three cells of each row with a ratio in that section of the manual."""
    section = PERFORMANCE.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"(?:\| [\d,.]+ ){2}\| [\d.]+ \([\d.]+ to [\d.]+\) \|", section)


def test_every_stored_figure_has_five_rounds():
    rounds = {len(engine["samples"]) for row in CORE.values() for engine in row.values()}
    rounds |= {len(side) for one in VERSUS.values() for side in (one.ours, one.theirs)}
    assert rounds == {5}


@pytest.mark.parametrize("batch", [1, 64])
@pytest.mark.parametrize(("build", "name"), [("L", "`ReadyLoop`"), ("I", "your own loop")])
def test_the_manual_has_the_stored_figures_of_the_core(build, name, batch):
    ratios = (core_ratio(build, batch, *peer) for peer in PEERS.values())
    assert cells(name, batch, core_rate(build, batch), *ratios) in PERFORMANCE


def test_the_manual_has_the_stored_rates_of_the_interpreted_core():
    assert f"{core_rate('P', 1)} singly, and {core_rate('P', 64)} in batches" in PERFORMANCE


def test_the_readme_has_the_stored_figures_of_the_core():
    assert f"{core_rate('I', 1)} entries a second singly, and {core_rate('I', 64)} in batches" in README
    for name, peer in PEERS.items():
        assert cells(name, *(core_ratio("I", batch, *peer) for batch in (1, 64))) in README


@pytest.mark.parametrize("batch", [1, 64])
def test_raft_rs_is_at_its_best_with_batch_append(batch):
    assert min({name for name, _ in CORE}, key=lambda name: engines(batch, name)["rs"]["median"]) == "batch_append"


def test_the_readme_has_the_stored_ratios_to_pysyncobj():
    many, one = (VERSUS[f"host / PySyncObj: propose {callers}"].ratio for callers in (256, 1))
    assert f"{many} times the rate of PySyncObj" in README
    assert f"with one, {one}" in README


def test_the_manual_has_stored_figures_of_durable_nodes():
    shown = figures_under("Three durable nodes")
    assert len(shown) > 10
    assert set(shown) <= {cells(*one.shown(), one.ratio) for one in VERSUS.values()}


def test_the_manual_lists_every_load_of_durable_nodes_that_a_peer_wins():
    lost = [cells(*one.shown(), one.ratio) for one in VERSUS.values() if one.times_as_good.median < 1]
    assert sorted(figures_under("Where a peer is ahead")) == sorted(lost)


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
