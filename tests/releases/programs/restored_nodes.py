"""Restores two nodes with their voters kept, or starts them. Node 1 votes in the only group, and node 2 in none.

restored_nodes.py restore FOLDER ADDRESS_1 ADDRESS_2
restored_nodes.py start|start-with-store FOLDER ADDRESS_1 ADDRESS_2
"""

import asyncio
import sys
from pathlib import Path

from pyraft.host import Host, HostOptions
from pyraft.host.backup import restore_all, save_all
from pyraft.host.log.kinds import kind_in

action, folder, founders = sys.argv[1], Path(sys.argv[2]), dict(enumerate(sys.argv[3:], 1))


class Count:
    count = 0

    def apply(self, requests):
        self.count += len(requests)
        return [b""] * len(requests)

    def capture(self):
        return lambda count=self.count: b"%d" % count

    def install(self, data):
        self.count = int(data)


async def restore():
    options = HostOptions(cluster="c", node=1, founders={1: founders[1]}, data_dir=folder / "old")
    async with await Host.open(options) as host:
        group = await host.open_group("g", Count())
        await group.propose_all([b"x", b"y"])
        await save_all(host, folder / "backup")
    for id in founders:
        restore_all(folder / "backup", folder / str(id), cluster="c", node=id, founders=founders, keep_voters=True)


def start(id):
    directory = folder / str(id)
    store = None
    if action == "start-with-store":
        store = kind_in(directory).open(directory, cluster="c", cluster_id="", node=id)
    return Host.open(HostOptions(cluster="c", node=id, founders=founders, data_dir=directory), store=store)


async def count():
    """Print the counts of both nodes after one more write. Node 2 is added, if it is in the same cluster."""
    async with asyncio.timeout(60), await start(1) as first, await start(2) as second:
        machines = Count(), Count()
        group = await first.open_group("g", machines[0], founders=[1])
        waiting = await second.open_group("g", machines[1], founders=[1])
        await group.propose(b"z")
        if first.cluster_id == second.cluster_id:
            await group.change(add={2: founders[2]})
            await waiting.read()
        print("counts:", *(machine.count for machine in machines))


asyncio.run(restore() if action == "restore" else count())
