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
SHOWN = [  # A row's name in the manual, and in the results.
    ("writes, 1 client", "raftexample / etcd: put 1"),
    ("writes, 16 clients", "raftexample / etcd: put 16"),
    ("writes, 256 clients", "raftexample / etcd: put 256"),
    ("reads, 64 clients", "raftexample / etcd: get 64"),
    ("transactions, 16 clients", "raftexample / etcd: txn 16"),
    ("host, 1 caller", "host / dragonboat: propose 1"),
    ("host, 256 callers", "host / dragonboat: propose 256"),
    ("host, 1,024 callers", "host / dragonboat: propose 1,024"),
    ("host, 256 callers, beside hashicorp/raft 1.7.2", "host / hashicorp: propose 256"),
    ("host, 256 callers, beside PySyncObj 0.3.17", "host / PySyncObj: propose 256"),
    ("own_loop, 1 caller", "own_loop / dragonboat: propose 1"),
    ("own_loop that only counts, 1,024 callers", "own_loop counting / dragonboat: propose 1,024"),
    ("raftexample, p50 with default snapshots", "raftexample / etcd: p50 at 1,000 writes a second, default snapshots"),
    ("raftexample, p99 with default snapshots", "raftexample / etcd: p99 at 1,000 writes a second, default snapshots"),
    ("host, p99 with forced snapshots", "host / dragonboat: p99 at 5,000 writes a second"),
    ("raftexample, from `kill -9` of the leader to the next write", "raftexample / etcd: kill -9 to the next write"),
]
LOST = [
    ("own_loop, 256 callers", "own_loop / dragonboat: propose 256"),
    ("own_loop, 1,024 callers", "own_loop / dragonboat: propose 1,024"),
    ("own_loop that only counts, 1 caller", "own_loop counting / dragonboat: propose 1"),
    ("host, 1 caller, beside PySyncObj", "host / PySyncObj: propose 1"),
    ("raftexample, a follower's start with 500 keys", "raftexample / etcd: restart with 500 keys"),
    ("the same with 50,000 keys", "raftexample / etcd: restart with 50,000 keys"),
    ("`ctl get`, beside `etcdctl get`", "raftexample / etcd: ctl get"),
    ("raftexample, p99 with forced snapshots", "raftexample / etcd: p99 at 1,000 writes a second"),
    ("the same, p99.9", "raftexample / etcd: p99.9 at 1,000 writes a second"),
    ("own_loop, p50 with forced snapshots", "own_loop / dragonboat: p50 at 5,000 writes a second"),
    ("raftexample's nodes, renewing one lease", "raftexample / etcd: cost of renewing a lease, 16 clients"),
    (
        "its client `Cluster` beside aetcd, listing 20,000 keys",
        "Cluster / aetcd: caller's cost of items of 20,000 keys, by 1",
    ),
    ("the same, 64 callers", "Cluster / aetcd: caller's cost of items of 20,000 keys, by 64"),
    ("`Cluster`, a lock", "Cluster / aetcd: caller's cost of a lock, by 1"),
    ("the same, 64 callers", "Cluster / aetcd: caller's cost of a lock, by 64"),
]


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


def rows_under(heading):
    """Return the rows of that section of the manual, without the tables' heads."""
    section = PERFORMANCE.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"(?m)^\|.*\| \d.*", section)


def stored_rows(loads):
    return [cells(name, *VERSUS[load].shown(), VERSUS[load].ratio) for name, load in loads]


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
    assert rows_under("Three durable nodes") == stored_rows(SHOWN)


def test_the_manual_has_the_stored_counts_of_default_snapshots():
    result = VERSUS["raftexample / etcd: p99 at 1,000 writes a second, default snapshots"]
    (ours,), (theirs,) = ({one.snapshots for one in side} for side in (result.ours, result.theirs))
    assert f"etcd makes {theirs} snapshots in a round, and raftexample {ours}." in PERFORMANCE


def test_the_manual_names_the_peers_that_beat_the_core():
    def ahead(nodes, batch):
        row = CORE["cluster", f"n={nodes} batch={batch} 128 B"]
        return {
            peer for peer in ("go37", "go36", "rs") if Ratio.of(row[peer]["samples"], row["I"]["samples"]).median < 1
        }

    assert [ahead(nodes, 1) for nodes in (1, 3, 5)] == [{"rs", "go36"}] * 3
    assert "For single entries, raft-rs and etcd raft v3.6.0 are faster" in PERFORMANCE
    assert [ahead(nodes, 64) for nodes in (1, 3, 5)] == [{"rs"}, set(), set()]
    assert "So is raft-rs for batches on a single node." in " ".join(PERFORMANCE.split())


def test_the_manual_lists_every_load_of_durable_nodes_that_a_peer_wins():
    assert {load for _, load in LOST} == {load for load, one in VERSUS.items() if one.times_as_good.median < 1}
    assert rows_under("Where a peer is ahead") == stored_rows(LOST)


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
