"""`sim-loop` passes no run in which a power loss could not take back the program's own log."""

import io
import os
import sqlite3
import tempfile
from collections import defaultdict
from contextlib import closing
from pathlib import Path

import pytest
from loop_programs import HandWritten, LogFile, OwnIo

from pyraft import Config, Peer, RawNode
from rafttest.__main__ import main
from rafttest.loop_sim import run
from rafttest.loop_sim.options import FAULT_SHARES
from rafttest.virtual.process import PROCESS

pytestmark = pytest.mark.long

ONLY_POWER = [name for name in FAULT_SHARES if name not in ("power", "last-blackout")]


def run_power_losses(program, *without):
    return run(1, program=program, seconds=0, without=[*ONLY_POWER, *without], pages=None)


def with_log(log_class):
    return type("WithLog", (OwnIo,), {"log_class": log_class})()


def write(path, data, *, sync):
    with open(path, "ab") as file:
        file.write(data)
        file.flush()
        if sync:
            os.fsync(file)


class BesideALargeFile(LogFile):
    def load(self):
        with open("spare", "ab") as file:
            file.truncate(2 << 20)
        return super().load()


class WrittenUnseen(LogFile):
    """`FileIO` opens a file in C, as an extension does."""

    def load(self):
        return Path("log").read_bytes().splitlines() if Path("log").exists() else []

    def store(self, line):
        with io.FileIO("log", "a") as file:
            file.write(line + b"\n")


class Elsewhere(LogFile):
    """It never syncs its file, which is outside of the node's directory."""

    syncs = False

    def load(self):
        self.path = Path("../log").absolute()
        return self.path.read_bytes().splitlines() if self.path.exists() else []

    def store(self, line):
        write(self.path, line + b"\n", sync=self.syncs)


class SyncedElsewhere(Elsewhere):
    syncs = True


class ElsewhereBesideAnIdFile(Elsewhere):
    def load(self):
        write("id", b"1", sync=True)
        return super().load()


class ElsewhereBesideSyncedState(Elsewhere):
    def save(self, ready):
        super().save(ready)
        if ready.committed_entries:
            write("applied", b".", sync=True)


def in_memory():
    lines = defaultdict(list)

    class InMemory(LogFile):
        def load(self):
            write("notes", b"starts\n", sync=False)
            return lines[PROCESS.get().machine]

        def store(self, line):
            lines[PROCESS.get().machine].append(line)

    return InMemory


@pytest.mark.parametrize(
    ("make_log", "cause"),
    [
        (lambda: BesideALargeFile, "spare has more than 1 MiB"),
        (lambda: WrittenUnseen, "log is written without Python's open"),
        (lambda: SyncedElsewhere, "syncs a file outside of place.directory"),
        (lambda: ElsewhereBesideAnIdFile, "stored elsewhere"),
        (lambda: ElsewhereBesideSyncedState, "stored elsewhere"),
        (in_memory, "stored elsewhere"),
    ],
    ids=["large", "extension", "synced elsewhere", "beside an id", "beside synced state", "in memory"],
)
def test_log_that_a_power_loss_cannot_take_back_is_unsupported_until_that_check_is_left_out(make_log, cause):
    violation = run_power_losses(with_log(make_log())).violation
    assert violation.invariant == "unsupported"
    assert cause in violation.detail
    assert 'without="unsynced"' in violation.detail
    result = run_power_losses(with_log(make_log()), "unsynced")
    assert result, str(result)
    assert any("Syncs were not checked" in sentence for sentence in result.unchecked)


def test_log_elsewhere_is_unsupported_even_if_each_power_loss_tears_another_file():
    class BesideTornNotes(Elsewhere):
        def store(self, line):
            write("notes", bytes(2000), sync=False)
            super().store(line)

    assert run_power_losses(with_log(BesideTornNotes)).violation.invariant == "unsupported"


class SyncsScratchFiles(LogFile):
    def load(self):
        with tempfile.TemporaryFile(dir=".") as file:
            os.fsync(file)
        with closing(sqlite3.connect("other.db")) as database:
            database.execute("CREATE TABLE IF NOT EXISTS other (line)")
        write("other.db", b"", sync=True)
        return super().load()


class Wrapper:
    def __init__(self, storage):
        self.storage = storage

    def __getattr__(self, name):
        return getattr(self.storage, name)


class WrapsSqliteStorage(HandWritten):
    def transport(self, node):
        async def save_and_send(ready):
            node.storage.save(ready)
            transport.send(ready.messages)

        transport = super().transport(node)
        transport.save_and_send = save_and_send
        return transport

    def create_node(self, place, storage):
        node = RawNode(Config(id=place.id, storage=Wrapper(storage)))
        if place.is_first_start:
            node.bootstrap([Peer(id) for id in place.peers])
        return node


@pytest.mark.parametrize("program", [with_log(SyncsScratchFiles), WrapsSqliteStorage()], ids=["scratch", "wrapper"])
def test_log_that_a_power_loss_can_take_back_passes_with_its_syncs_checked(program):
    result = run_power_losses(program)
    assert result, str(result)
    assert not any("Syncs" in sentence for sentence in result.unchecked)


class Unseen(OwnIo):
    log_class = WrittenUnseen


class UnseenAndCannotRestart(Unseen):
    def create_node(self, place, storage):
        assert place.is_first_start, "a mistake"
        return super().create_node(place, storage)


def simulate(name, tmp_path):
    flags = ["--seed=1", "--seconds=0", f"--pages={tmp_path}", f"--results={tmp_path / 'seeds.jsonl'}"]
    return main(["sim-loop", f"{__name__}:{name}", *flags, "--without", ",".join(ONLY_POWER)])


def test_command_exits_with_2_for_a_log_that_it_cannot_check_and_stores_no_result(tmp_path, capsys):
    assert simulate("Unseen", tmp_path) == 2
    assert "--without unsynced" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_other_mistake_beside_such_a_log_is_shrunk_and_gets_its_page(tmp_path, capsys):
    assert simulate("UnseenAndCannotRestart", tmp_path) == 1
    assert "a mistake" in capsys.readouterr().out
    assert len(list(tmp_path.glob("*.html"))) == 1
