"""Seeds that run in threads of one process, as on a Dask worker, have the same histories as alone."""

import logging
import multiprocessing
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

import pytest

from rafttest.host_sim import draw, run
from rafttest.host_sim.application import Ledger
from rafttest.host_sim.run import RunObserver
from rafttest.seeds.seed import Seed
from tests.simulators.deployment import run as replicas
from tests.simulators.service import run as service
from tests.simulators.slow import seeds as slow

pytestmark = pytest.mark.slow


def run_hosts(seed, application=None, seconds=2.0):
    return run(seed, application=application, options=replace(draw(seed), seconds=seconds))


LOWERS_CONSTANTS = partial(run_hosts, 8)


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(partial(run_hosts, 7), id="hosts"),
        pytest.param(partial(slow.simulate, Seed(1)), id="slow"),
        pytest.param(partial(replicas.simulate, replicas.ReplicasRun(1, (), 10)), id="replicas"),
        pytest.param(partial(service.simulate, service.ServiceRun(1, (), 10)), id="service", marks=pytest.mark.long),
    ],
)
def test_seed_beside_one_that_lowers_constants_keeps_its_history(other):
    runs = [LOWERS_CONSTANTS, other]
    alone = [one().trace_hash for one in runs]
    level = logging.getLogger("pyraft.host").level
    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(lambda one: one().trace_hash, runs)) == alone
    assert logging.getLogger("pyraft.host").level == level


def test_observer_can_run_another_seed():
    inner = []

    class Observer(RunObserver):
        def begins(self, cluster):
            inner.append(run_hosts(2, seconds=0.5))

    outer = run(7, options=replace(draw(7), seconds=0.5), observer=Observer())
    assert [result.violation for result in (outer, *inner)] == [None, None]


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_child_that_is_forked_beside_a_run_can_run_a_seed():
    has_begun, may_go_on = threading.Event(), threading.Event()

    class Observer(RunObserver):
        def begins(self, cluster):
            has_begun.set()
            may_go_on.wait()

    child = multiprocessing.get_context("fork").Process(target=run_hosts, args=(2, None, 0.5))
    with ThreadPoolExecutor(1) as pool:
        try:
            pool.submit(run, 7, options=replace(draw(7), seconds=0.5), observer=Observer())
            assert has_begun.wait(60)
            child.start()
        finally:
            may_go_on.set()
    child.join(30)
    status = child.exitcode
    child.kill()
    assert status == 0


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
