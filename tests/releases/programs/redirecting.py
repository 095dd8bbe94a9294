"""A node that forwards, or clients that are redirected and forwarded.

redirecting.py node ID DIRECTORY PEER PEER CLIENT_PORT
redirecting.py client ADDRESS...      write and read through each address, and print the answers
"""

import asyncio
import sys
from pathlib import Path

from pyraft.host import Client, Host, HostOptions, serve_clients


class Counter:
    count = 0

    def apply(self, requests):
        self.count += len(requests)
        return [b"" for _ in requests]

    def capture(self):
        return str(self.count).encode

    def install(self, data):
        self.count = int(data)


async def node(id, directory, first, second, port):
    founders, counter = {1: first, 2: second}, Counter()
    options = HostOptions(cluster="c", node=int(id), data_dir=Path(directory), founders=founders, client_address=port)
    async with await Host.open(options) as host:
        group = await host.open_group("main", counter)
        async with await serve_clients(group, port, query=lambda _: b"%d" % counter.count, forward=True):
            while await asyncio.to_thread(sys.stdin.readline):  # Each line asks this node to lead.
                while not group.leader:
                    await asyncio.sleep(0.02)
                await group.read()
                await group.transfer(host.node)
                print("leading", flush=True)


async def client(*addresses):
    for address in addresses:
        for forward in (False, True):
            async with Client([address], forward=forward) as one:
                await one.propose(b"x")
                print(int(await one.read()))


if __name__ == "__main__":
    asyncio.run({"node": node, "client": client}[sys.argv[1]](*sys.argv[2:]))
