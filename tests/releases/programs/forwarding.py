"""A node, or its clients. No redirect leads to a node, so followers must forward.

forwarding.py node ID DIRECTORY CLIENT_PORT UNUSED_ADDRESS PEER...      each line of input makes the node lead
forwarding.py clients ADDRESS...      keep counting through each address; each line of input waits for progress at all
                                      of them, and the end of the input prints all answers
"""

import asyncio
import sys
from pathlib import Path

from pyraft.host import Client, Host, HostOptions, serve_clients


class Counter:
    count = 0

    def apply(self, requests):
        first = self.count + 1
        self.count += len(requests)
        return [b"%d" % number for number in range(first, self.count + 1)]

    def capture(self):
        return str(self.count).encode

    def install(self, data):
        self.count = int(data)


async def node(id, directory, port, unused, *peers):
    founders, counter = dict(enumerate(peers, 1)), Counter()
    options = HostOptions(cluster="c", node=int(id), data_dir=Path(directory), founders=founders, client_address=unused)
    async with await Host.open(options) as host:
        group = await host.open_group("main", counter)
        async with await serve_clients(group, port, query=lambda _: b"%d" % counter.count, forward=True):
            while await asyncio.to_thread(sys.stdin.readline):
                await group.transfer(host.node)
                print("leading", flush=True)


async def clients(*addresses):
    answers = []
    progress = {address: asyncio.Event() for address in addresses}
    is_ending = False

    async def count(address):
        async with Client([address], forward=True, seconds=60) as client:
            while not is_ending:
                waiting = progress[address]  # Only a write that begins after the line of input counts as progress.
                answers.append(int(await client.propose(b"x")))
                acknowledged = max(answers)
                assert int(await client.read()) >= acknowledged
                waiting.set()
                await asyncio.sleep(0.02)

    async with asyncio.TaskGroup() as tasks:
        for address in addresses:
            tasks.create_task(count(address))
        lines = asyncio.StreamReader()  # A thread that reads the input would keep a failed program from exiting.
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        while await lines.readline():
            progress = {address: asyncio.Event() for address in addresses}
            for event in progress.values():
                await event.wait()
            print("served", flush=True)
        is_ending = True
    print(*answers)


if __name__ == "__main__":
    asyncio.run({"node": node, "clients": clients}[sys.argv[1]](*sys.argv[2:]))
