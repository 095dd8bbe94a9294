"""Releases up to 0.13 stored too few checksums for a snapshot of a large array. Real processes open what they wrote."""

import json
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE

import pytest
from released_code import NEWEST, TODAY, V0_13, run, start

from pyraft.host import SnapshotDamagedError, backup, recovery
from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "array_node.py"


class Nodes:
    """The processes of one cluster, and the writes that it has acknowledged."""

    def __init__(self, home, cleanup):
        self.home = home
        self.cleanup = cleanup
        self.addresses = []
        self.running = {}
        self.written = []

    def found_with_the_release(self, size):
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(size)]
        self.start(V0_13, *range(1, size + 1))
        self.write_on_each()

    def arguments(self, id):
        return [PROGRAM, self.home / str(id), id, *self.addresses]

    def start(self, version, *ids):
        for id in ids:
            process = start(version, self.arguments(id), stdin=PIPE, stdout=PIPE, text=True)
            self.running[id] = self.cleanup.enter_context(process)
            self.cleanup.callback(process.kill)

    def stop(self, *ids):
        for process in map(self.running.pop, ids):
            process.communicate(timeout=60)
            assert process.returncode == 0

    def tell(self, id, command):
        """Run a command on a node, which must then hold exactly the acknowledged writes."""
        process = self.running[id]
        print(command, file=process.stdin, flush=True)
        assert process.stdout.readline() == f"{self.written}\n"

    def write_on_each(self):
        for id in self.running:
            self.written.append(len(self.written) + 1)
            self.tell(id, f"write {self.written[-1]}")

    def make_faulty_snapshots(self):
        for id in self.running:
            self.tell(id, "snapshot")
            assert self.checksums(id) == [2], "the release stores two checksums for the four blocks"

    def checksums(self, id):
        """Return how many checksums the array has in each snapshot of a node."""
        manifests = self.home.glob(f"{id}/snapshots/*/*/manifest.json")
        return [len(json.loads(path.read_text())["files"][-1]["crc32"]) // 8 for path in manifests]

    def damage(self, id):
        (file,) = self.home.glob(f"{id}/snapshots/*/*/machine/state")
        file.write_bytes(file.read_bytes()[:-1] + b"\x7f")


@pytest.fixture
def nodes(tmp_path):
    with ExitStack() as cleanup:
        yield Nodes(tmp_path, cleanup)


def test_nodes_start_from_their_own_snapshots_and_can_go_back_to_the_newest_release(nodes):
    nodes.found_with_the_release(3)
    nodes.make_faulty_snapshots()
    nodes.stop(1, 2, 3)
    nodes.start(TODAY, 1, 2, 3)
    nodes.write_on_each()
    assert [nodes.checksums(id) for id in (1, 2, 3)] == [[2]] * 3, "the snapshots stay unchanged"
    nodes.tell(1, "snapshot")
    nodes.stop(1)
    nodes.start(NEWEST, 1)
    nodes.write_on_each()


def test_nodes_upgraded_after_all_have_stopped_lose_no_write_and_replace_a_damaged_snapshot(nodes):
    nodes.found_with_the_release(3)
    nodes.make_faulty_snapshots()
    nodes.write_on_each()
    nodes.stop(1, 2, 3)
    nodes.damage(3)
    nodes.start(TODAY, 1, 2, 3)
    nodes.write_on_each()
    assert 4 in nodes.checksums(3)


def test_leader_sends_a_fresh_copy_to_a_lagging_node_of_the_newest_release(nodes):
    nodes.found_with_the_release(3)
    nodes.stop(3)
    nodes.write_on_each()
    nodes.make_faulty_snapshots()
    nodes.stop(1, 2)
    nodes.start(TODAY, 1, 2)
    nodes.start(NEWEST, 3)
    nodes.write_on_each()
    assert set(nodes.checksums(3)) == {4}


def test_damaged_snapshot_is_refused_by_a_start_and_by_recovery(nodes):
    nodes.found_with_the_release(1)
    nodes.make_faulty_snapshots()
    nodes.stop(1)
    nodes.damage(1)
    assert "GroupError: the state of group numbers is lost" in run(TODAY, *nodes.arguments(1), code=1)
    with pytest.raises(SnapshotDamagedError):
        recovery.recover(nodes.home / "1")


def test_sole_survivor_is_recovered_backed_up_and_restored(nodes):
    nodes.found_with_the_release(2)
    nodes.make_faulty_snapshots()
    nodes.stop(1, 2)
    recovery.recover(nodes.home / "1")
    nodes.start(TODAY, 1)
    archive = nodes.home / "numbers.backup"
    nodes.tell(1, f"backup {archive}")
    nodes.stop(1)
    nodes.home /= "restored"
    del nodes.addresses[1:]
    backup.restore(archive, nodes.home / "1", cluster="c", node=1, founders={1: nodes.addresses[0]})
    nodes.start(TODAY, 1)
    nodes.write_on_each()
