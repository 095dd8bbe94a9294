"""The comparison with the Go peers: its table, and our side of it. Only the benchmark builds the Go programs."""

import sys

import pytest

from benchmarks import builds
from benchmarks.builds import ROOT
from benchmarks.cluster_load.systems.base import ClusterError
from benchmarks.cluster_load.systems.raftexample import Raftexample
from benchmarks.versus.__main__ import Sample, line, main, measure
from benchmarks.versus.rows import ROWS, Load
from benchmarks.versus.sides import Side, sides


def test_a_row_divides_the_medians_and_shows_each_round():
    row = next(row for row in ROWS if row.label == "host / dragonboat: propose 16")
    samples = {
        row.ours: [Sample(1000, 5), Sample(1100, 7), Sample(3000, 9)],
        row.theirs: [Sample(1000, 1), Sample(500, 2), Sample(2000, 3)],
    }
    assert line(row, samples)[1:] == ["1,100", "1,000", "1.10", "1.00 2.20 1.50", "1.20", "MISSED", "7", "2"]


def test_a_match_of_no_row_is_refused(capsys):
    with pytest.raises(SystemExit):
        main(["--match", "zookeeper"])
    assert "nothing is left" in capsys.readouterr().err


@pytest.mark.long
@pytest.mark.skipif(not (ROOT / "pyraft").is_dir() or sys.platform != "linux", reason="needs the checkout, and /proc")
def test_our_nodes_answer_both_loads_and_an_error_does_not_count():
    side = sides(Raftexample("P", "interpreted", compiled=False, find=lambda: (ROOT,)))["host"]
    loads = [Load("host", "propose", 4), Load("host", "propose_all", 512)]
    side.nodes.build()
    assert list(measure(side, loads, 0.2, lambda _: None)) == loads
    with pytest.raises(ClusterError, match="host: 3 were lost"):
        measure(Side(side.nodes, lambda *_: {"error": "3 were lost"}), loads, 0.2, lambda _: None)


@pytest.mark.skipif(not (ROOT / "pyraft").is_dir(), reason="needs the checkout")
def test_a_compiled_build_has_the_page_that_raftexample_reads_at_its_start():
    page = {path for path in (ROOT / "pyraft" / "admin" / "page").iterdir() if path.is_file()}
    assert page
    assert page <= builds._interpreted()
