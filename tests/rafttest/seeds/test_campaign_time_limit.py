"""A campaign with `--minutes` ends when its time is over. The clock jumps when a chosen run has begun."""

import asyncio
import multiprocessing
import os
import threading
import time
from argparse import ArgumentParser
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from rafttest.seeds import campaign, processes
from rafttest.seeds.campaign import Campaign, Simulator, add_arguments
from rafttest.seeds.violation import Violation
from rafttest.sim.core.schedule import Schedule
from rafttest.virtual.loop import VirtualLoop


@dataclass(frozen=True)
class Run:
    """A made-up run, which leaves a file when it begins."""

    seed: int
    folder: Path
    outcome: str

    def arguments(self):
        return f"--seed {self.seed}"


async def keep_sleeping(virtual_seconds):
    while True:
        await asyncio.sleep(virtual_seconds)
        time.sleep(0.001)


def simulate(one, keeps_all):
    (one.folder / f"begun {one.seed}").touch()
    if one.outcome in ("uses up the time", "blocks", "spins", "yields"):
        (one.folder / "over").touch()
    if one.outcome == "uses up the time":
        VirtualLoop().run_until_complete(keep_sleeping(1))
    if one.outcome == "yields":
        VirtualLoop().run_until_complete(keep_sleeping(0))
    if one.outcome == "blocks":
        threading.Event().wait()
    if one.outcome == "spins":
        sum(count())  # never releases the GIL, as in the compiled core
    while one.outcome == "is slow":
        schedule = Schedule()
        schedule.after(1, lambda: time.sleep(0.001))
        schedule.step(until=2)
    if one.outcome == "dies":
        os._exit(1)
    if one.outcome == "raises":
        raise LookupError("a fault of the simulator")
    violation = Violation("S1", "made up") if one.outcome == "fails" else None
    return SimpleNamespace(options="", events=1, trace_hash="", counts={}, violation=violation, last_events=())


def shrink(one, invariant):
    simulate(Run(0, one.folder, "uses up the time"), False)


@pytest.fixture
def play(tmp_path, monkeypatch, capsys):
    """Run seeds with these outcomes, and then ones that pass. Return the exit code, the output, and what has begun."""
    clock = SimpleNamespace(monotonic=lambda: 60.0 if (tmp_path / "over").exists() else 0.0)
    monkeypatch.setattr(campaign, "time", clock)

    def play(outcomes, *arguments):
        parser = ArgumentParser()
        add_arguments(parser, "")
        simulator = Simulator(
            command="sim", simulate=simulate, shrink=shrink, coverage_points={}, shown=(), enough=1000
        )
        runs = (Run(seed, tmp_path, dict(enumerate(outcomes, 1)).get(seed, "passes")) for seed in count(1))
        code = Campaign(simulator, parser.parse_args(["--minutes", "1", *arguments])).run(runs)
        said = capsys.readouterr()
        return code, said.out + said.err, {int(path.name.split()[1]) for path in tmp_path.glob("begun *")}

    before = set(multiprocessing.active_children())
    yield play
    assert set(multiprocessing.active_children()) <= before


@pytest.mark.slow
def test_time_limit_aborts_the_running_seed_without_counting_it_and_starts_no_further_seed(play, tmp_path):
    results = tmp_path / "results"
    code, said, begun = play(["passes", "passes", "uses up the time"], "--results", str(results))
    assert (code, begun) == (0, {1, 2, 3})
    assert "not counted: --seed 3\n" in said
    assert said.splitlines()[-1].startswith("2 seeds, ")
    assert len(results.read_text().splitlines()) == 2


@pytest.mark.slow
def test_failing_seed_is_reported_even_if_an_earlier_seed_is_unfinished_at_the_time_limit(play):
    code, said, begun = play(["passes", "is slow", "fails", "uses up the time"], "--jobs", "2")
    assert (code, begun) == (1, {1, 2, 3, 4})
    assert "seed 3 violates S1" in said
    assert "not counted: --seed 2\n" in said
    assert "not counted: --seed 4\n" in said
    assert said.splitlines()[-1].startswith("2 seeds, ")


@pytest.mark.slow
def test_time_limit_aborts_shrinking_and_still_reports_the_failure(play):
    code, said, begun = play(["fails"])
    assert (code, begun) == (1, {0, 1})
    assert "  again: sim --seed 1\n  not shrunk" in said


def test_a_worker_that_dies_is_reported_with_its_seed(play):
    code, said, begun = play(["passes", "dies"])
    assert (code, begun) == (2, {1, 2})
    assert "a worker process has died\n  perhaps with: sim --seed 2\n" in said


def test_exception_in_a_worker_process_is_raised_to_the_caller(play):
    with pytest.raises(LookupError, match="a fault of the simulator"):
        play(["is slow", "raises"], "--jobs", "2")


def shorten_the_hang_limit_while_a_seed_runs(monkeypatch, folder, seed):
    """The usual limit holds before and after, because a worker that is not forked can take seconds to start."""
    wait, usual, hung = processes.wait, processes.HANG_SECONDS, []

    def wait_and_set_the_limit(connections, seconds):
        if not hung and (folder / f"begun {seed}").exists():
            hung.extend(connections)
        monkeypatch.setattr(processes, "HANG_SECONDS", 0.2 if connections == hung else usual)
        return wait(connections, seconds)

    monkeypatch.setattr(processes, "wait", wait_and_set_the_limit)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outcomes", "seed"),
    [(["passes", "blocks"], 2), (["passes", "spins"], 2), (["passes", "yields"], 2), (["blocks"], 1)],
)
def test_hanging_seed_is_reported_with_a_reproduction_command_and_exit_code_1(
    play, monkeypatch, tmp_path, outcomes, seed
):
    shorten_the_hang_limit_while_a_seed_runs(monkeypatch, tmp_path, seed)
    code, said, _ = play(outcomes)
    assert code == 1
    assert f"seed {seed} hangs" in said
    assert f"again: sim --seed {seed}\n" in said
    assert "not counted" not in said


@pytest.mark.slow
@pytest.mark.parametrize(("outcome", "expected"), [("blocks", 1), ("passes", 0)])
def test_oldest_seed_left_unfinished_by_dask_is_rerun_locally(play, monkeypatch, tmp_path, outcome, expected):
    def finish_one_of_three(address, simulate, runs, *_):
        first, _, _ = next(runs), next(runs), next(runs)
        yield simulate(first)
        (tmp_path / "over").touch()

    monkeypatch.setattr(campaign, "spread_on_cluster", finish_one_of_three)
    if outcome == "blocks":
        shorten_the_hang_limit_while_a_seed_runs(monkeypatch, tmp_path, 2)
    code, said, begun = play(["passes", outcome], "--dask", "a cluster")
    assert (code, begun) == (expected, {1, 2})
    assert "not counted: --seed 3\n" in said
