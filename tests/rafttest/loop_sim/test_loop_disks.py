"""`sim-loop` keeps each node's directories and databases as a real machine would, in little space."""

import os
import sqlite3
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from loop_programs import HandWritten, LogFile, OwnIo, doing

from rafttest.loop_sim import run
from rafttest.loop_sim.aimed_faults import AimedFaults
from rafttest.loop_sim.options import LoopSeed
from rafttest.loop_sim.run import simulate

pytestmark = pytest.mark.long


def with_log(**methods):
    return type("Changed", (OwnIo,), {"log_class": type("Log", (LogFile,), methods)})()


def run_blackout(program):
    return run(1, program=program, seconds=0, without=["last-lag", "last-member"], pages=None)


@pytest.mark.parametrize("can_rename", [True, False])
def test_repeated_node_crashes_do_not_accumulate_copies_of_data_directories(can_rename, monkeypatch):
    rename, copies = Path.rename, []

    def rename_unless_in_use(old, new):
        if old.name.startswith("disk") and not can_rename:
            raise PermissionError(old)
        return rename(old, new)

    class Counting(OwnIo):
        def start(self, place):
            copies.append(len(list(place.directory.parent.glob("*/log"))))
            return super().start(place)

    monkeypatch.setattr(Path, "rename", rename_unless_in_use)
    result = run_blackout(Counting())
    assert result, str(result)
    assert len(copies) > 6, "a node has restarted twice"
    assert max(copies) == 2


def test_each_process_keeps_its_own_working_directory():
    places = set()

    class Moving(HandWritten):
        @asynccontextmanager
        async def start(self, place):
            assert Path.cwd() == place.directory
            async with super().start(place) as replica:
                os.makedirs(f"data-{place.id}", exist_ok=True)
                os.chdir(f"data-{place.id}")
                try:
                    yield replica
                finally:
                    places.add((place.id, Path.cwd().name))

        async def call(self, node, call):
            places.add((node.node.config.id, Path.cwd().name))
            return await super().call(node, call)

    result = run_blackout(Moving())
    assert result, str(result)
    assert places == {(1, "data-1"), (2, "data-2"), (3, "data-3")}


@pytest.mark.skipif(os.name == "nt", reason="Windows cannot remove a working directory")
def test_simulation_passes_if_a_node_deletes_its_own_working_directory():
    def move_and_remove():
        with tempfile.TemporaryDirectory(dir=Path.cwd()) as scratch:
            os.chdir(scratch)

    result = run_blackout(doing(move_and_remove))
    assert result, str(result)


@pytest.mark.parametrize(
    ("statements", "syncs"),
    [("BEGIN; COMMIT", False), ("UPDATE mark SET n = n", False), ("UPDATE mark SET n = n + 1", True)],
)
def test_synced_sqlite_transaction_makes_earlier_commits_durable_only_if_it_changes_data(statements, syncs):
    def load(log):
        log.database = sqlite3.connect("log.db", isolation_level=None)
        log.database.executescript(
            "PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS log (line);"
            "CREATE TABLE IF NOT EXISTS mark AS SELECT 1 AS n; PRAGMA synchronous = NORMAL"
        )
        return [line for (line,) in log.database.execute("SELECT line FROM log")]

    def store(log, line):
        log.database.execute("INSERT INTO log VALUES (?)", (line,))
        log.database.executescript(f"PRAGMA synchronous = FULL; {statements}; PRAGMA synchronous = NORMAL")

    result = run_blackout(with_log(load=load, store=store))
    assert bool(result) == syncs, str(result)
    assert syncs or "unsynced changes of log.db" in result.violation.detail


def test_simulator_advises_a_snapshot_after_conf_changes_if_a_new_member_is_stuck_without_one():
    def needs_snapshot(log, node, every):
        return node.applied_state()[0] >= log.snapshot().metadata.index + 4

    without = ["last-lag", "last-blackout"]
    result = run(1, program=with_log(needs_snapshot=needs_snapshot), seconds=0, without=without, pages=None)
    assert result.violation.invariant == "progress"
    assert "make a snapshot after each change of members" in result.violation.detail


def test_crash_scheduled_for_a_nodes_next_write_still_happens_if_a_torn_write_is_also_scheduled(monkeypatch):
    tear_next_write = AimedFaults.tear_next_write

    def aim_crashes_and_tears(aimed):
        for node in aimed._cluster.serving():
            aimed.crash_in_next_write(node, may_wait=False)
        tear_next_write(aimed)

    monkeypatch.setattr(AimedFaults, "tear_next_write", aim_crashes_and_tears)
    result = simulate(LoopSeed(1, ("last-lag", "last-member"), fault_seconds=0), OwnIo(), keeps_all=True)
    assert result, str(result)
    first_death = next(event for event in result.last_events if "loses power" in event or "is killed" in event)
    assert "just after it has opened log" in first_death
