"""The simulator varies every Config option and calls every RawNode method, apart from the exceptions listed here."""

from __future__ import annotations

import ast
import dataclasses
import inspect
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

import rafttest.sim.core
from pyraft import Config, MemoryStorage, RawNode
from pyraft.core.types import LEASE_BASED, SAFE
from raftpb.message import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from rafttest.sim.core.cluster.disk import WRITE, SimDisk, SimDiskError
from rafttest.sim.core.draw import draw
from rafttest.sim.core.options import KNOBS_OFF, LEASE_KNOBS_OFF, Options, config_of, invariants_off
from rafttest.sim.core.run import run
from tests.simulators.invariants.core import INVARIANTS

SIM = Path(rafttest.sim.core.__path__[0])

NOT_DRAWN = {
    "id": "a node's own",
    "storage": "a node's own",
    "random": "a node's own, seeded",
    "logger": "silent",
    "trace_logger": "has a comparison with the reference's own (rafttest.etcd.compare_state_traces)",
    "max_entry_size": "one limit; `oversized` proposes beyond it",
    "applied": "the simulator's machine lives in memory and starts from its snapshot; tests/core/test_restore.py",
    "conf_state": "as `applied`",
    "guard_loop": "always on; `sim-host` runs the core without it",
    "disable_conf_change_validation": "for tools: unchecked changes break membership invariants; tests/traces has it",
}

NOT_CALLED = {
    "applied_state": "rafttest.loop_sim calls it",
    "from_state": "the recorder's; tests/core/test_core_state.py",
    "bootstrap": "every founding member begins from a snapshot; tests/core/test_start.py",
}

DRAWN = [draw(seed) for seed in range(3000)]


def told(options: Options, node: int = 1) -> Config:
    return config_of(options, node, MemoryStorage(), Random(1), (options.pre_vote, options.check_quorum))


@pytest.mark.long
def test_simulator_varies_every_config_field_that_is_not_explicitly_exempt() -> None:
    configs = [told(options, node) for options in DRAWN for node in (1, 2)]
    fields = {field.name for field in dataclasses.fields(Config)}
    one_value = {name for name in fields if len({repr(getattr(config, name)) for config in configs}) == 1}
    assert one_value - NOT_DRAWN.keys() == set(), "the simulator never turns these"
    assert NOT_DRAWN.keys() <= fields
    assert (NOT_DRAWN.keys() - {"id", "storage", "random", "logger"}) <= one_value, "these are drawn by now"


@pytest.mark.slow
def test_simulator_calls_every_raw_node_method_that_is_not_explicitly_exempt() -> None:
    public = {name for name, _ in inspect.getmembers(RawNode, callable) if not name.startswith("_")}
    called = {
        node.func.attr
        for path in sorted(SIM.rglob("*.py"))
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute)
        if isinstance(node.func.value, ast.Attribute | ast.Name) and "raw" in ast.unparse(node.func.value)
    }
    assert public - called == NOT_CALLED.keys()


def test_each_safety_option_is_disabled_in_some_seed() -> None:
    assert {options.knob_off for options in DRAWN} == {"", *KNOBS_OFF, *LEASE_KNOBS_OFF}


def test_every_node_is_configured_to_honor_leases_in_seeds_with_lease_reads() -> None:
    """A leader's lease is safe only if the other nodes honor it. So in a simulated group with lease reads, even a node
    that confirms its own reads by quorum must set `promise_lease`.
    """
    groups = [options for options in DRAWN if options.lease_reads]
    for options in groups:
        for node in range(1, options.voters + options.spares + 1):
            config = told(options, node)
            assert config.read_only_option is LEASE_BASED or config.promise_lease
            assert config.check_quorum or config.read_only_option is SAFE
    assert any(told(options).read_only_option is SAFE for options in groups)


@pytest.mark.parametrize("knob", [*KNOBS_OFF, *LEASE_KNOBS_OFF])
def test_disabling_a_safety_option_waives_only_invariants_that_the_simulator_defines(knob: str) -> None:
    assert set(invariants_off(replace(DRAWN[0], knob_off=knob))) <= INVARIANTS.keys()


def test_no_invariant_is_waived_when_all_safety_options_are_on() -> None:
    assert invariants_off(replace(DRAWN[0], knob_off="")) == ()


def test_violation_due_to_a_disabled_safety_option_is_counted_without_failing_the_run() -> None:
    """A simulation runs with `persist_before_vote_request` off, so candidates send MsgVote before their own vote is
    durable. That breaks one of the simulator's invariants, but is a known effect of turning the option off. The
    simulator must count the violation and let the run pass.
    """
    options = next(o for o in DRAWN if o.is_asynchronous and o.voters >= 3 and not o.lease_reads and not o.scenario)
    result = run(options.seed, options=replace(options, knob_off="persist_before_vote_request"))
    assert result.violation is None
    assert {name for name in result.counts if name.endswith("broken with persist_before_vote_request off")}


# K11: a failing write leaves the beginning of what the whole would have written


def written(disk: SimDisk) -> list[bytes]:
    return [record.encode() for record in disk._unsynced]


@given(
    has_snapshot=st.booleans(),
    count=st.integers(0, 6),
    has_state=st.booleans(),
)
def test_failed_disk_write_stores_the_first_half_of_its_records(
    has_snapshot: bool, count: int, has_state: bool
) -> None:
    start = Snapshot(b"", SnapshotMetadata(ConfState((1,)), 2, 1))
    snapshot = Snapshot(b"new", SnapshotMetadata(ConfState((1,)), 9, 1)) if has_snapshot else None
    first = 10 if has_snapshot else 3
    entries = [Entry(term=1, index=first + i) for i in range(count)]
    state = HardState(1, 1, 2) if has_state else None
    whole, broken = SimDisk(start), SimDisk(start)
    whole.write(snapshot, entries, state)
    broken.broken = WRITE
    with pytest.raises(SimDiskError):
        broken.write(snapshot, entries, state)
    assert written(broken) == written(whole)[: len(written(whole)) // 2]
