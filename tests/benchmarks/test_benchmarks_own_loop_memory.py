"""Tests the benchmark of the memory use and the pauses of `examples.own_loop`."""

import sys

import pytest

from benchmarks import own_loop_memory
from benchmarks.builds import ROOT
from benchmarks.own_loop_memory import _MEMORY, _PAUSE, _TERMS, lines, main, measure
from benchmarks.versus.ours import Build
from pyraft import COMPILED


def figures(memory=3.0, pause=50, terms=0):
    return {_MEMORY: memory, _PAUSE: pause, _TERMS: terms}


def test_results_table_shows_each_figures_ratio_to_the_baseline_and_whether_its_target_is_met():
    assert [line[1:] for line in lines(100, figures(), figures(7.5, 200))] == [
        ["3.00", "7.50", "0.40", "≤ 3", "kept"],
        ["50", "200", "0.25", "", ""],
        ["0", "0", "", "0", "kept"],
    ]


@pytest.mark.parametrize(
    ("mib", "here", "code"),
    [
        (100, figures(), 0),
        (100, figures(memory=3.1), 1),
        (100, figures(pause=200), 0),
        (10, figures(memory=9, pause=200), 0),
        (10, figures(terms=1), 1),
    ],
)
def test_benchmark_exits_with_1_if_it_misses_a_required_target_and_otherwise_with_0(
    monkeypatch, tmp_path, mib, here, code
):
    (tmp_path / "pyraft").mkdir()
    (tmp_path / "pyraft" / "__init__.py").touch()
    answers = iter([here, figures(7.5, 200)])
    monkeypatch.setattr(Build, "make", lambda _: None)
    monkeypatch.setattr(own_loop_memory, "measure", lambda *_: next(answers))
    assert main(["--mib", str(mib), "--before", str(tmp_path)]) == code


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_benchmark_reports_positive_memory_and_pause_figures_for_every_phase():
    found = measure(Build(compiled=COMPILED, find=lambda: (ROOT,)), 1)
    assert {name.partition(":")[0] for name in found} == {"steady writes", "making a snapshot", "sending", "joining"}
    assert all(figure > 0 for name, figure in found.items() if name != _TERMS)
    assert found[_MEMORY] > 1
