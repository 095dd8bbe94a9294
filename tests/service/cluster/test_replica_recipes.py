"""The manual's advice for replicas with generated ids, under faults. Replicas in this process stand for the pods."""

import asyncio
import re
import shutil
from contextlib import suppress

import pytest
from code_blocks import code_of
from shops import Shop
from test_replica_recovery import Three, play

from pyraft.__main__ import main as pyraft
from pyraft.processes import free_ports
from pyraft.service import NotServedError, connect

pytestmark = pytest.mark.long


async def carry_out(three, line):
    """Do what the command does to pods and volumes. Commands that only wait or print have no effect here."""
    if found := re.fullmatch(r"kubectl scale statefulset shop --replicas (\d)", line):
        await three.stop()
        await three.start(*range(int(found[1])))
    elif found := re.match(r"sed s/SURVIVOR/shop-(\d)/", line):
        assert await asyncio.to_thread(pyraft, ["recover", str(three.directories[int(found[1])]), "--yes"]) == 0
    elif line.startswith("kubectl delete pvc "):
        for number in re.findall(r"data-shop-(\d)", line):
            shutil.rmtree(three.directories[int(number)])
    else:
        assert line.startswith(("kubectl wait ", "kubectl logs ")), line


def test_printed_recovery_leaves_one_cluster_although_the_lost_disks_come_back(tmp_path):
    async def story(three):
        await three.start(0, 1, 2)
        await three.call(2, Shop.add, "tea", 3)
        await three.stop(0, 1)
        for line in code_of("docs/operating.md", "Recover the survivor").splitlines():
            await carry_out(three, line)
        await three.running[0].version()
        assert three.running[0].node.host.cluster_id == three.running[2].node.host.cluster_id
        await three.check_whole()

    play(tmp_path, story)


@pytest.mark.parametrize("name", ["pyraft", "staging"])
def test_clients_of_staging_with_a_production_address_do_not_write_there(tmp_path, name):
    *ports, staging_port = (f"127.0.0.1:{port}" for port in free_ports(4))

    def write_to_staging():
        with suppress(NotServedError), connect(addresses=[staging_port], seconds=2) as client:
            client.kv.set("owner", "staging")

    async def story(production):
        for number, address in enumerate(ports):
            await production.start(number, CLIENT_LISTEN=address)
        await production.call(0, Shop.add, "tea", 3)
        await production.running[0].kv.set("owner", "production")
        staging = Three(tmp_path / "staging")
        staging.addresses[2] = production.addresses[2]
        await staging.start(0, CLIENT_LISTEN=staging_port, CLUSTER=name)
        try:
            await staging.says(0, "has joined a cluster" if name == "pyraft" else "pyraft")
            await asyncio.to_thread(write_to_staging)
        finally:
            await staging.stop()
        assert await production.running[0].kv.get("owner") == "production"

    play(tmp_path, story)
