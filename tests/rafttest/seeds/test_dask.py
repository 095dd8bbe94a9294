"""Simulation campaigns on a Dask cluster, with killed workers, missing modules and time limits."""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from waiting import blocking_until

from rafttest.__main__ import main
from rafttest.host_sim.seeded_run import SeededRun, simulate
from rafttest.seeds.dask import spread_on_cluster

distributed: Any = pytest.importorskip("distributed", reason="the package distributed is not installed")
dask: Any = pytest.importorskip("dask")
pytestmark = pytest.mark.filterwarnings("default")  # the cluster's own

SEEDS = 12
THREADS = 2
"""By default, `dask worker` starts a thread for each core."""


def local_cluster(workers: int, processes: bool) -> Any:
    """Start a cluster on loopback.

    Without processes, Dask's default protocol is `inproc`, which looks up the route to a public address to name itself.
    """
    return distributed.LocalCluster(
        n_workers=workers,
        threads_per_worker=THREADS,
        processes=processes,
        protocol="tcp://",
        host="127.0.0.1",
        dashboard_address=None,
    )


@pytest.mark.long
def test_the_seeds_of_a_worker_that_is_killed_are_run_again(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "results.jsonl"
    monkeypatch.chdir(tmp_path)
    with local_cluster(workers=2, processes=True) as cluster:
        with distributed.Client(cluster, set_as_default=False) as client:
            victim = next(iter(client.run(os.getpid).values()))

        def kill() -> None:
            while not (file.exists() and file.read_text()):  # it has begun
                time.sleep(0.01)
            os.kill(victim, signal.SIGKILL)

        killer = threading.Thread(target=kill, daemon=True)
        killer.start()
        arguments = ["--runs", str(SEEDS), "--until", "10", "--dask", cluster.scheduler_address, "--results", str(file)]
        assert main(["sim-host", *arguments]) == 0
        killer.join(10)
    assert capsys.readouterr().out.splitlines()[-1].startswith(f"{SEEDS} seeds, ")
    results = {one["seed"]: one for one in map(json.loads, file.read_text().splitlines())}
    assert results.keys() == set(range(1, SEEDS + 1))
    for seed in (5, 8, 9):  # Seed 8 lowers constants, which the other thread of its worker would see.
        assert results[seed]["trace_hash"] == simulate(SeededRun(seed, until=10)).trace_hash


ONLY_HERE = """
from rafttest.host_sim.application import Ledger
from rafttest.loop_sim import Program

class Mine(Program):
    start = make_call = call = None
"""


@pytest.mark.long
def test_a_module_that_the_workers_lack_is_named_and_exits_with_2(tmp_path, capsys, monkeypatch, request):
    (tmp_path / "only_here.py").write_text(ONLY_HERE)
    request.addfinalizer(lambda: sys.modules.pop("only_here", None))  # Later tests have their workers in this process.
    with local_cluster(workers=1, processes=True) as cluster:
        monkeypatch.syspath_prepend(tmp_path)
        for command in (["sim-loop", "only_here:Mine"], ["sim-host", "--machine", "only_here:Ledger"]):
            assert main([*command, "--runs", "1", "--dask", cluster.scheduler_address]) == 2
            said = capsys.readouterr().err
            assert "error: a Dask worker cannot load your class: No module named 'only_here'\n" in said


@pytest.mark.slow
def test_unreachable_scheduler_exits_2_with_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    with dask.config.set({"distributed.comm.timeouts.connect": "0.5s"}):
        assert main(["sim", "--runs", "1", "--dask", "tcp://127.0.0.1:1"]) == 2
    assert "error: " in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("is_between_seeds", [False, True], ids=["during a seed", "between two seeds"])
def test_lost_scheduler_exits_2_with_an_error(is_between_seeds, monkeypatch, capsys):
    """Between two seeds, the command may be busy for minutes, while it shrinks a failure."""
    clients = []

    class Client(distributed.Client):
        def submit(self, *arguments, **options):
            clients.append(self)
            return super().submit(*arguments, **options)

    def spread(address, simulate, runs, *more):
        def first_runs():
            yield next(runs)
            cluster.close()
            blocking_until(lambda: clients[0].status == "closed")
            if is_between_seeds:
                yield next(runs)

        return spread_on_cluster(address, simulate, first_runs(), *more)

    monkeypatch.setattr(distributed, "Client", Client)
    monkeypatch.setattr("rafttest.seeds.campaign.spread_on_cluster", spread)
    reconnects_briefly = dask.config.set({"distributed.comm.timeouts.connect": "2s"})
    with reconnects_briefly, local_cluster(workers=0, processes=False) as cluster:
        assert main(["sim", "--runs", "2", "--dask", cluster.scheduler_address]) == 2
    assert "error: " in capsys.readouterr().err


@pytest.mark.slow
def test_seed_that_kills_its_workers_twice_is_abandoned_while_the_other_seeds_complete(tmp_path: Path) -> None:
    def run(seed: int) -> int:
        """Seed 2 always ends as Dask ends a task that was on too many dying workers; seed 3 does so once."""
        with (tmp_path / str(seed)).open("a") as attempts:
            is_first = attempts.tell() == 0
            attempts.write(".")
        if seed == 2 or (seed == 3 and is_first):
            raise distributed.KilledWorker("run", SimpleNamespace(address="a worker"), 3)
        return seed

    given_up: list[int] = []
    with local_cluster(workers=1, processes=False) as cluster:
        found = sorted(spread_on_cluster(cluster.scheduler_address, run, iter(range(1, 7)), given_up.append))
    assert (found, given_up) == ([1, 3, 4, 5, 6], [2])
    assert (tmp_path / "2").read_text() == ".."


@pytest.mark.slow
def test_running_seeds_are_not_awaited_after_the_time_limit(tmp_path: Path) -> None:
    def run(seed: int) -> int:
        """The seed that begins first ends at once; the others only when they are let go."""
        with suppress(FileExistsError):
            (tmp_path / "begun").touch(exist_ok=False)
            return seed
        while not (tmp_path / "let go").exists():
            time.sleep(0.01)
        return seed

    found: list[int] = []
    wanted = iter(range(1, 100))
    with local_cluster(workers=1, processes=False) as cluster:
        try:
            for seed in spread_on_cluster(cluster.scheduler_address, run, wanted, found.append, lambda: bool(found)):
                found.append(seed)
        finally:
            (tmp_path / "let go").touch()
    assert len(found) == 1
    assert next(wanted) == 4 * THREADS + 1, "four for each thread were given out at first, and none after the end"
