"""Recovery, restores and changed settings for replicas without configured ids, on real data directories."""

import asyncio
import shutil

import pytest
from shops import Shop

from pyraft.__main__ import main as pyraft
from pyraft.processes import free_ports
from pyraft.service import Service, Settings

pytestmark = pytest.mark.long


class Three:
    """Three replicas in this process, each started from its environment."""

    def __init__(self, root):
        self.addresses = sorted(f"127.0.0.1:{port}" for port in free_ports(3))
        self.directories = [root / str(number) for number in range(3)]
        self.running = {}

    async def start(self, *numbers, **variables):
        for number in numbers:
            environ = {"FOUNDERS": ",".join(self.addresses), "ADVERTISE": self.addresses[number], **variables}
            environ |= {"DATA_DIR": str(self.directories[number]), "TICK_SECONDS": "0.03"}
            settings = Settings.from_env({f"PYRAFT_{name}": text for name, text in environ.items()})
            self.running[number] = Service(Shop, settings=settings)
            await self.running[number].start()

    async def stop(self, *numbers):
        for number in numbers or list(self.running):
            await self.running.pop(number).stop()

    async def says(self, number, text):
        while text not in self.running[number].node.why_not_ready:
            await asyncio.sleep(0.02)

    async def call(self, number, *arguments):
        """Wait until all are ready."""
        while any(one.node.why_not_ready for one in self.running.values()):
            await asyncio.sleep(0.02)
        await self.running[number].version()
        return await self.running[number].call(*arguments)

    async def check_whole(self):
        for number in range(3):
            assert await self.call(number, Shop.count, "tea") == 3
        assert self.running[0].node.group.members.voters == self.ids()

    def ids(self):
        return {one.node.id for one in self.running.values()}


def play(root, story):
    async def main():
        three = Three(root)
        try:
            async with asyncio.timeout(60):
                await story(three)
        finally:
            await three.stop()

    asyncio.run(main())


def test_wiped_replicas_rejoin_after_pyraft_recover_runs_on_the_only_surviving_replica(tmp_path):
    async def story(three):
        await three.start(0, 1, 2)
        await three.call(2, Shop.add, "tea", 3)
        survivor = three.running[2].node.id
        await three.stop()
        for directory in three.directories[:2]:
            shutil.rmtree(directory)
        await three.start(0, 1, 2)
        await three.says(2, "pyraft recover")
        await three.stop()
        assert await asyncio.to_thread(pyraft, ["recover", str(three.directories[2]), "--yes"]) == 0
        await three.start(2)
        await three.says(2, "no call is served until a majority")
        await three.start(0, 1)
        await three.check_whole()
        assert three.running[2].node.id == survivor

    play(tmp_path, story)


def test_empty_replicas_wait_for_a_recovered_learners_volume_instead_of_bootstrapping(tmp_path, capsys):
    async def story(three):
        listed = {"FOUNDERS": ",".join(three.addresses[:2])}
        await three.start(0, 1, 2, **listed)
        await three.call(2, Shop.add, "tea", 3)
        await three.stop()
        first, second, learner = three.directories
        for directory in (first, second):
            shutil.rmtree(directory)
        for command in (["show", learner, learner], ["recover", learner, "--yes"]):
            assert await asyncio.to_thread(pyraft, list(map(str, command))) == 0
            assert "must start at an address that PYRAFT_FOUNDERS lists" in capsys.readouterr().out
        await three.start(2, 1, 0, **listed)
        await three.says(0, "mount its volume at a listed address")
        await three.stop()
        shutil.rmtree(second)
        learner.rename(second)
        await three.start(0, 1, 2)
        await three.check_whole()

    play(tmp_path, story)


def test_a_backup_restored_into_one_listed_replica_reaches_all_replicas(tmp_path):
    async def story(three):
        await three.start(0, 1, 2)
        await three.call(0, Shop.add, "tea", 3)
        archive = tmp_path / "backup"
        archive.write_bytes(b"".join([piece async for piece in three.running[0].node.group.backup()]))
        await three.stop()
        for directory in three.directories:
            shutil.rmtree(directory)
        restore = ["restore", "--name", "pyraft", "--node", "1", str(archive), str(three.directories[1])]
        assert await asyncio.to_thread(pyraft, [*restore, f"1={three.addresses[1]}"]) == 0
        await three.start(0, 1, 2, NEW_CLUSTER="no")
        await three.check_whole()

    play(tmp_path, story)


def test_restore_with_a_founders_list_accepts_only_the_first_replicas_unused_directory(tmp_path, capsys):
    archive = tmp_path / "backup"

    async def restore(three, number):
        names = ["--name", "pyraft", "--node", three.addresses[number], ",".join(reversed(three.addresses))]
        return await asyncio.to_thread(pyraft, ["restore", str(archive), str(three.directories[number]), *names])

    async def story(three):
        await three.start(0, 1, 2)
        await three.call(0, Shop.add, "tea", 3)
        archive.write_bytes(b"".join([piece async for piece in three.running[0].node.group.backup()]))
        await three.stop()
        assert await restore(three, 0) == 1
        assert "holds groups already" in capsys.readouterr().err
        for directory in three.directories:
            shutil.rmtree(directory)
        await three.start(0, 1, 2, NEW_CLUSTER="no")
        await three.says(0, "restore a backup")
        await three.stop()
        assert [await restore(three, number) for number in range(3)] == [0, 1, 1]
        assert capsys.readouterr().err.count(f"only {three.addresses[0]} is restored") == 2
        await three.start(0, 1, 2, NEW_CLUSTER="no")
        await three.check_whole()

    play(tmp_path, story)


def test_a_rolling_restart_from_founders_with_ids_to_plain_addresses_keeps_the_node_ids(tmp_path):
    async def story(three):
        founders = ",".join(f"{id}={address}" for id, address in enumerate(three.addresses, 1))
        for number in range(3):
            await three.start(number, FOUNDERS=founders, NODE=str(number + 1))
        await three.call(0, Shop.add, "tea", 3)
        for number in (2, 1, 0):
            await three.stop(number)
            await three.start(number)
            await three.check_whole()
        assert three.ids() == {1, 2, 3}
        await three.stop(0)
        shutil.rmtree(three.directories[0])
        await three.start(0)
        await three.check_whole()
        assert 1 not in three.ids()

    play(tmp_path, story)


def test_nodes_that_bootstrapped_separately_with_equal_settings_report_each_other_as_another_cluster(tmp_path):
    async def story(three):
        for number in range(3):  # each is node 1 of a cluster with the same id
            await three.start(number, FOUNDERS="", ADVERTISE="", LISTEN=three.addresses[0])
            await three.call(number, Shop.add, "tea", number + 1)
            await three.stop()
        await three.start(0, 1, 2)
        for number in range(3):
            await three.says(number, "another cluster answers")
        await three.stop(0, 1)
        for directory in three.directories[:2]:
            shutil.rmtree(directory)
        await three.start(0, 1)
        await three.check_whole()

    play(tmp_path, story)
