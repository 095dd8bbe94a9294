"""Each common fault has its effect in each simulator. The sharded store has the same test beside its simulator."""

from itertools import count, islice

import pytest
from fault_effects import watch_effects

from rafttest.host_sim import options as host_options
from rafttest.host_sim import seeded_run as hosts
from rafttest.virtual.fault_loop import COMMON_FAULTS
from tests.simulators.deployment import run as replicas
from tests.simulators.service import run as service

COMMON = set(COMMON_FAULTS)
COMMON_OF_HOSTS = (COMMON - {"slow-link"}) | {"latency"}

simulators = pytest.mark.parametrize(
    ("make_run", "simulate", "faults", "common"),
    [
        pytest.param(hosts.SeededRun, hosts.simulate, host_options.FAULTS, COMMON_OF_HOSTS, id="hosts"),
        pytest.param(service.ServiceRun, service.simulate_store, service.FAULTS, COMMON, id="service"),
        pytest.param(service.ServiceRun, service.simulate_failing, service.FAULTS, COMMON, id="failing"),
        pytest.param(replicas.ReplicasRun, replicas.simulate, replicas.FAULTS, COMMON, id="replicas"),
    ],
)


@pytest.mark.long
@simulators
def test_every_simulator_really_injects_each_common_fault_type_when_it_is_enabled(
    make_run, simulate, faults, common, monkeypatch
):
    seen = watch_effects(monkeypatch)
    own = tuple(faults.keys() - common)  # They are left out, since some have the same effects.
    runs = (make_run(seed, own) for seed in count(1))
    with_all = (one for one in islice(runs, 10_000) if set(one.options().faults) == common)
    for one in islice(with_all, 8):
        assert simulate(one).violation is None
        if seen == COMMON:
            break
    assert seen == COMMON


@pytest.mark.slow
@simulators
def test_no_fault_is_observed_in_a_run_with_all_faults_disabled(make_run, simulate, faults, common, monkeypatch):
    seen = watch_effects(monkeypatch)
    seed = next(seed for seed in range(10_000) if common <= set(make_run(seed).options().faults))
    assert simulate(make_run(seed, tuple(faults), 30)).violation is None
    assert seen == set()
