"""Seeds that run in threads of one process, as on a Dask worker, have the same histories as alone."""

import gc
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import pytest

from examples.own_loop.test_simulation import Simulated
from rafttest import loop_sim
from rafttest.host_sim import draw, run
from rafttest.host_sim.application import Ledger
from rafttest.host_sim.run import RunObserver, run_slow
from rafttest.sim.deployment import run as replicas
from rafttest.sim.service import run as parts

pytestmark = pytest.mark.slow


def run_hosts(seed, application=None, seconds=2.0):
    return run(seed, application=application, options=replace(draw(seed), seconds=seconds))


LOWERS_CONSTANTS = partial(run_hosts, 8)


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(partial(run_hosts, 7), id="hosts"),
        pytest.param(partial(run_slow, 1), id="slow"),
        pytest.param(partial(replicas.simulate, replicas.ReplicasRun(1, (), 10)), id="replicas"),
        pytest.param(partial(parts.simulate, parts.PartsRun(1, (), 10)), id="parts", marks=pytest.mark.long),
    ],
)
def test_seed_beside_one_that_lowers_constants_keeps_its_history(other):
    runs = [LOWERS_CONSTANTS, other]
    alone = [one().trace_hash for one in runs]
    level = logging.getLogger("pyraft.host").level
    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(lambda one: one().trace_hash, runs)) == alone
    assert logging.getLogger("pyraft.host").level == level


@pytest.mark.long
def test_seed_of_hosts_does_not_start_the_garbage_collector_during_a_seed_of_a_loop():
    has_begun, collects = threading.Event(), set()

    class Watching(Simulated):
        def make_call(self, *arguments):
            collects.add(gc.isenabled())
            return super().make_call(*arguments)

    class Observer(RunObserver):
        def begins(self, cluster):
            has_begun.set()

    with ThreadPoolExecutor(1) as pool:
        hosts = pool.submit(run, 7, options=replace(draw(7), seconds=1.0), observer=Observer())
        assert has_begun.wait(60)
        assert loop_sim.run(1, program=Watching()).violation is None
    assert hosts.result().violation is None
    assert collects == {False}


def test_seed_that_hangs_in_a_users_machine_does_not_block_other_seeds():
    hangs, may_end = threading.Event(), threading.Event()

    class Hanging(Ledger):
        def judge(self, calls):
            hangs.set()
            may_end.wait()
            return super().judge(calls)

    with ThreadPoolExecutor(2) as pool:
        try:
            pool.submit(run_hosts, 1, Hanging(), 0.5)
            assert hangs.wait(60)
            assert pool.submit(run_hosts, 2, None, 0.5).result(60).violation is None
        finally:
            may_end.set()
