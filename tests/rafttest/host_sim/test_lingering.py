"""The fault `linger` of `sim-host`: which seeds have it, and the races of snapshot work that it finds."""

import asyncio
import re
from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import Mock, patch

import pytest
from mistake_tables import assert_found, instead_of

from pyraft.host import SnapshotDamagedError
from pyraft.host.replica.machine.machine_owner import MachineOwner
from pyraft.host.replica.snapshots import state_files
from pyraft.host.replica.snapshots.making import Snapshots
from rafttest.host_sim import draw, run
from rafttest.host_sim.seeded_run import SeededRun
from rafttest.virtual.database import Database
from rafttest.virtual.loop import VirtualLoop

LINGERING = [seed for seed in range(400) if "linger" in SeededRun(seed).options().faults]


def test_two_in_nineteen_seeds_linger_but_none_with_a_users_machine():
    assert {seed % 19 for seed in LINGERING} == {15, 18}
    for seed in LINGERING:
        assert "linger" not in draw(seed).faults
        assert SeededRun(seed, machine="bank:Bank").options() == draw(seed)


def test_lingering_seed_has_the_same_options_in_the_command_and_in_a_program():
    for seed in LINGERING:
        assert SeededRun(seed).options() == draw(seed, may_linger=True)


def test_slow_flag_adds_its_faults_to_every_lingering_seed():
    for seed in LINGERING:
        added = draw(seed, is_slow=True).faults.items() - draw(seed).faults.items()
        slow = {(name, mean) for name, mean in added if name != "forward"}
        assert slow <= SeededRun(seed, is_slow=True).options().faults.items()


def only_lingering(seed):
    return replace(draw(15, may_linger=True), seed=seed, seconds=3.0, clients=1, faults={"linger": 0.1})


@pytest.mark.slow
def test_thread_lingers_until_a_newer_snapshot_and_breaks_no_invariant():
    overtaken = []

    @instead_of(VirtualLoop, "linger")
    def note_renames(loop, linger, is_over):
        process = loop.running
        before = process.replacements
        linger(is_over)
        overtaken.append(process.replacements > before)

    with note_renames:
        assert run(15, options=only_lingering(15)).violation is None
    assert any(overtaken)


@pytest.mark.slow
def test_backup_that_reports_damage_breaks_an_invariant():
    with patch("pyraft.host.group.pack", side_effect=SnapshotDamagedError("it is gone")):
        assert_found("H15: .*SnapshotDamagedError", lambda seed: run(seed, options=only_lingering(seed)))


def test_database_reports_an_install_during_its_sync_but_not_after_it():
    async def scenario():
        disk = Mock(states={}, has_failed=False, wait=lambda _: 0.0)
        process, misuses = Mock(before_sync=lambda: database.replace(b"", b"during")), []
        database = Database(disk, "main", process, misuses.append)
        database.sync()
        database.replace(b"", b"after")
        assert misuses == ["the state is replaced while it is being synced"]

    asyncio.run(scenario())


def copy_is_not_held():
    return patch.object(state_files, "keeping", lambda *_: nullcontext())


def sync_takes_no_lock():
    return patch.object(MachineOwner, "sync", lambda owner: owner.state.durable and owner.state.durable.sync())


def overtaken_snapshot_reads_the_log():
    @instead_of(Snapshots, "_compact_to")
    async def mistake(snapshots, compact_to, index):
        next(snapshots._policy.search_compaction(snapshots._storage, index, snapshots._needed_from()), 0)
        return await compact_to(index)

    return mistake


@pytest.mark.long
@pytest.mark.parametrize(
    ("seed", "text", "mistake"),
    [
        (110, "H15: .*SnapshotDamagedError", copy_is_not_held),
        (1310, "H14: .*replaced while it is being synced", sync_takes_no_lock),
        (56, "H8: .*CompactedError", overtaken_snapshot_reads_the_log),
    ],
    ids=["backup", "sync", "compaction"],
)
def test_lingering_threads_find_races_between_snapshots(seed, text, mistake):
    """The seed is known to find the race. Others follow it, since any change of the host changes what a seed meets."""
    with mistake():
        violations = (run(one).violation for one in (seed, *LINGERING))
        assert any(one is not None and re.match(text, f"{one.invariant}: {one.detail}") for one in violations)
