"""A durable state machine opens only with the data directory and the group that it was created for."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from disk_setup import scratch
from durable_sums import KINDS, Kind, without_owner
from real_hosts import TICK, free_addresses, run

from pyraft.host import Host, HostOptions
from pyraft.host.backup import restore, save
from pyraft.host.log.migration import migrate
from pyraft.host.recovery import recover
from pyraft.host.snapshots.saved import owner_of

FOREIGN = "made with another data directory, or for another group.*move this state away"


class Node:
    """A cluster of one node, which runs with any data directory and any state."""

    def __init__(self, home: Path, kind: Kind) -> None:
        self.home, self.kind = home, kind
        self.founders = dict(enumerate(free_addresses(1), 1))

    def add(self, data: str, state: str, *amounts: int, group: str = "sums", log: str = "") -> int:
        """Start, add the amounts, make a backup and stop; return the sum."""
        options = HostOptions(
            cluster="c", node=1, founders=self.founders, data_dir=self.home / data, log=log, tick_seconds=TICK
        )

        async def life() -> None:
            async with await Host.open(options) as host:
                opened = await host.open_group(group, sums)
                if data == "restored":
                    assert dict(opened.members.addresses) == self.founders
                for amount in amounts:
                    await opened.propose(b"a %d" % amount)
                await opened.read()
                if data == "backed up":
                    await save(opened, self.home / "backup")

        with closing(self.kind(self.home / state)) as sums:
            run(life())
            return sums.sum("a")

    def remove_owner(self, state: str) -> None:
        """Leave the state as 0.2 writes it."""
        with closing(self.kind(self.home / state)) as sums:
            sums.save(without_owner(sums.saved()))

    def restore(self) -> None:
        self.founders = dict(enumerate(free_addresses(1), 1))
        restore(self.home / "backup", self.home / "restored", cluster="c", node=1, founders=self.founders)


@pytest.fixture(params=list(KINDS))
def node(request: pytest.FixtureRequest) -> Iterator[Node]:
    with scratch() as home:
        yield Node(home, KINDS[request.param])


@pytest.mark.slow
def test_a_durable_state_from_another_data_directory_is_refused(node: Node) -> None:
    node.add("real", "state", 1, 2, 3, 4)
    node.add("unmounted", "other", 100)
    with pytest.raises(ValueError, match=FOREIGN):
        node.add("real", "other")
    assert node.add("unmounted", "other") == 100
    shutil.rmtree(node.home / "other")
    assert node.add("real", "other") == 10


@pytest.mark.slow
def test_a_state_of_another_group_is_refused(node: Node) -> None:
    node.add("real", "state", 1, 2, 3, 4)
    node.add("real", "other", 100, group="other")
    with pytest.raises(ValueError, match=FOREIGN):
        node.add("real", "other")


@pytest.mark.slow
def test_a_legacy_state_without_an_owner_record_opens_and_gets_one(node: Node) -> None:
    node.add("real", "state", 1, 2)
    node.remove_owner("state")
    assert node.add("real", "state") == 3
    with closing(node.kind(node.home / "state")) as sums:
        assert owner_of(sums.saved())


@pytest.mark.slow
def test_a_durable_state_still_opens_after_log_migration_and_recovery(node: Node) -> None:
    node.add("real", "state", 1, 2, log="sqlite")
    migrate(node.home / "real", "sqlite", "segments")
    recover(node.home / "real")
    assert node.add("real", "state", 3, log="segments") == 6


@pytest.mark.slow
def test_a_restored_node_refuses_a_newer_durable_state_of_the_old_cluster(node: Node) -> None:
    node.add("backed up", "state", 1)
    node.restore()
    assert node.add("restored", "new", 2, 2, 2, 2, 2) == 11
    node.add("backed up", "state", 100)
    with pytest.raises(ValueError, match=FOREIGN):
        node.add("restored", "state")
    assert node.add("restored", "new") == 11


@pytest.mark.slow
def test_a_restored_backup_replaces_a_leftover_durable_state_that_is_no_newer(node: Node) -> None:
    node.add("backed up", "state", 1)
    node.add("unrelated", "other", 100)  # the same log index, with another sum
    for leftover in ("state", "other"):
        node.restore()
        assert node.add("restored", leftover, 2) == 3
        shutil.rmtree(node.home / "restored")
