"""The file of `pyraft.io.SqliteStorage` that ca95568 has written opens today, and the transports of both talk."""

import shutil
import subprocess
from contextlib import ExitStack
from hashlib import sha256
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from released_code import FOURTH, TODAY, run, start

from pyraft.host import Secret
from pyraft.io import SqliteStorage, StorageDamagedError
from pyraft.processes import free_ports
from raftpb import ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata

pytestmark = pytest.mark.long

PROGRAMS = Path(__file__).parent / "programs"

HARD_STATE = HardState(2**40, 2**63 - 1, 25)
MEMBERS = ConfState((1, 2, 3), (4,), (1, 2, 5), (5,), True)
SNAPSHOT = Snapshot(bytes(range(256)) * 100, SnapshotMetadata(MEMBERS, 9, 2))
TERMS = {index: 2 if index < 20 else 3 for index in range(8, 31)}
ENTRIES = [
    Entry(EntryType(index % 3), term, index, bytes([term, index]) * (index - 9) ** 3) for index, term in TERMS.items()
]


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    folder = tmp_path_factory.mktemp("io")
    for how in ("close", "kill"):
        run(FOURTH, PROGRAMS / "io_file.py", folder / how / "log.db", how)
    return folder


def copy(source, folder, suffixes):
    for suffix in suffixes:
        shutil.copy(source / f"log.db{suffix}", folder)
    return folder / "log.db"


def contents(log):
    first, last = log.first_index(), log.last_index()
    return log.initial_state(), log.snapshot(), log.term(first - 1), log.entries(first, last + 1, 2**30)


@pytest.mark.parametrize(
    ("how", "suffixes"),
    [("close", ["", "-synced"]), ("close", [""]), ("kill", ["", "-wal", "-synced"]), ("kill", ["", "-wal"])],
    ids=["closed", "closed-alone", "killed", "killed-without-its-count"],
)
def test_the_file_opens_whole_and_takes_more(written, tmp_path, how, suffixes):
    path, added = copy(written / how, tmp_path, suffixes), Entry(EntryType.EntryNormal, 4, 31, b"today")
    with SqliteStorage(path, create=False) as log:
        assert contents(log) == ((HARD_STATE, MEMBERS), SNAPSHOT, 2, ENTRIES)
        log.save(SimpleNamespace(entries=[added], hard_state=None, snapshot=None, must_sync=True))
    with SqliteStorage(path, create=False) as log:
        assert contents(log) == ((HARD_STATE, MEMBERS), SNAPSHOT, 2, [*ENTRIES, added])


def test_a_file_that_has_lost_its_write_ahead_log_is_refused(written, tmp_path):
    with pytest.raises(StorageDamagedError):
        SqliteStorage(copy(written / "kill", tmp_path, ["", "-synced"]), create=False)


@pytest.mark.parametrize("has_secret", [True, pytest.param(False, marks=pytest.mark.extended)], ids=["secret", "open"])
@pytest.mark.parametrize("versions", [(FOURTH, TODAY), (TODAY, FOURTH)], ids="-leads-".join)
def test_a_snapshot_goes_one_way_and_a_proposal_the_other(versions, has_secret):
    arguments = [*(f"127.0.0.1:{port}" for port in free_ports(2)), *([Secret.generate()] if has_secret else [])]
    with ExitStack() as stack:
        nodes = []
        for id, version in enumerate(versions, 1):
            nodes.append(start(version, [PROGRAMS / "io_node.py", id, *arguments], stdout=subprocess.PIPE, text=True))
            stack.enter_context(nodes[-1])
            stack.callback(nodes[-1].kill)
        expected = f"{sha256(Random(1).randbytes(3 << 20)).hexdigest()} forwarded\n"
        assert [node.stdout.readline() for node in nodes] == [expected, expected]
