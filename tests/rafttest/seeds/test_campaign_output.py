"""The output of a simulation campaign for a failing seed."""

import shlex
import sys
from argparse import ArgumentParser
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from rafttest.__main__ import main
from rafttest.cli import sim_host
from rafttest.host_sim.run import NO_VERDICT
from rafttest.seeds.campaign import Campaign, Simulator, add_arguments
from rafttest.seeds.seed import Seed
from rafttest.seeds.violation import Violation


def fail(*arguments, text="made up", shrunk_events=1):
    """Run a seed that fails after 15 events, and after `shrunk_events` without crashes."""

    def simulate(one, keeps_all):
        return SimpleNamespace(
            options="",
            events=shrunk_events if one.without else 15,
            trace_hash="",
            counts={},
            violation=Violation("S1", text),
            last_events=(f"{text}\n",),
            unchecked=[text],
        )

    simulator = Simulator(
        command="sim",
        simulate=simulate,
        shrink=lambda one, invariant: one.leave_out(["crash"]),
        explain=lambda one, result: f"page of {result.events} events: {text}",
        coverage_points={},
        shown=(),
        enough=0,
    )
    parser = ArgumentParser()
    add_arguments(parser, "")
    assert Campaign(simulator, parser.parse_args(["--seed", "1", *arguments])).run([Seed(1)]) == 1


@pytest.mark.parametrize(
    ("events", "said"),
    [
        (14, "shrunk to 14 events from 15: S1: made up\n  again: sim --seed 1 --without crash --trace\n  page of 14 "),
        (15, "fewer faults, with 15 events: S1: made up\n  again: sim --seed 1 --without crash --trace\n  page of 15 "),
        (19, "fewer faults, with 19 events: S1: made up\n  again: sim --seed 1 --without crash --trace\n  page of 19 "),
    ],
    ids=["shorter", "equal", "longer"],
)
def test_simulator_calls_a_failure_shrunk_only_if_its_rerun_with_fewer_faults_has_fewer_events(events, said, capsys):
    fail(shrunk_events=events)
    assert said in capsys.readouterr().out


@pytest.mark.parametrize("more", [[], ["--trace"]])
def test_control_characters_of_new_and_stored_failures_are_escaped(more, tmp_path, capsys):
    for _ in range(2):
        fail("--results", str(tmp_path / "results"), *more, text="\x1b[2J\rfirst\nsecond")
        said = capsys.readouterr().out
        assert "violates S1: \\x1b[2J\\rfirst\nsecond\n" in said
        assert said.replace("\n", "").isprintable()


def test_summary_names_the_lowest_seed_that_skipped_each_check(capsys):
    gaps = {1: [], 4: ["order", "syncs"], 2: ["order"], 3: ["order"]}

    def simulate(one, keeps_all):
        return SimpleNamespace(events=1, trace_hash="", counts={}, violation=None, unchecked=gaps[one.seed])

    simulator = Simulator(
        command="sim", simulate=simulate, shrink=None, explain=None, coverage_points={}, shown=(), enough=0
    )
    parser = ArgumentParser()
    add_arguments(parser, "")
    assert Campaign(simulator, parser.parse_args(["--runs", "4", "--jobs", "1"])).run(map(Seed, gaps)) == 0
    assert capsys.readouterr().out.splitlines()[:2] == [
        "unchecked in 3 of 4 seeds, first in seed 2: order",
        "unchecked in 1 of 4 seeds, first in seed 4: syncs",
    ]


def play_with_gaps(runs, gaps):
    """Run a campaign whose first `gaps` seeds have no verdict, and of which all skip some other check."""

    def simulate(one, keeps_all):
        unchecked = ["other", *([NO_VERDICT] if one.seed < gaps else [])]
        return SimpleNamespace(events=1, trace_hash="", counts={}, violation=None, unchecked=unchecked)

    with patch.object(sim_host, "simulate", simulate):
        return main(["sim-host", "--seed", "0", "--runs", str(runs)])


@pytest.mark.parametrize(
    ("runs", "gaps", "code"), [(10, 3, 0), (10, 4, 1), (300, 3, 0), (300, 4, 1), (500, 5, 0), (500, 6, 1)]
)
def test_sim_host_counts_the_seeds_without_a_verdict_and_fails_if_they_are_too_many(runs, gaps, code, capsys):
    assert play_with_gaps(runs, gaps) == code
    said = capsys.readouterr().out
    assert f"unchecked in {gaps} of {runs} seeds, first in seed 0: {NO_VERDICT}" in said
    assert (f"failed: {gaps} of {runs} seeds are more than 1 %" in said) == bool(code)


def test_campaign_draws_a_progress_bar_on_a_terminal_and_erases_it(monkeypatch, capsys):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert play_with_gaps(3, 0) == 0
    drawn = capsys.readouterr().err
    assert " 0/3 " in drawn
    assert drawn.split("\r")[-2].isspace()


FAILS = """
from rafttest.host_sim.application import Ledger
from rafttest.loop_sim import Program

class Machine(Ledger):
    def make_machine(self):
        raise KeyError

class Loop(Program):
    make_call = call = None
    def start(self, place):
        raise KeyError
"""


@pytest.mark.slow
@pytest.mark.parametrize("command", [["sim-loop", "my app:Loop"], ["sim-host", "--machine", "my app:Machine"]])
def test_module_name_with_a_space_is_shell_quoted_in_the_command_printed_to_reproduce_a_failure(
    command, tmp_path, monkeypatch, capsys
):
    (tmp_path / "my app.py").write_text(FAILS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    assert main([*command, "--seed", "1"]) == 1
    again = next(line for line in capsys.readouterr().out.splitlines() if "again: " in line)
    assert command[-1] in shlex.split(again)
