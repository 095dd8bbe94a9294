"""A node whose state is an array of 3.2 MB: `array_node.py DIRECTORY ID ADDRESS...`.

It answers each command on its standard input with the numbers that it holds, and stops at the end of the input.
"""

import asyncio
import sys
from array import array
from pathlib import Path

from pyraft.host import GroupOptions, Host, HostOptions, backup


class Numbers:
    """Keeps the numbers at the end of the array, for which releases up to 0.13 stored no checksum."""

    def __init__(self):
        self.cells = array("q", bytes(8 * 400_000))

    def apply(self, requests):
        for request in requests:
            del self.cells[0]
            self.cells.append(int(request.data))
        return [b""] * len(requests)

    def capture(self):
        frozen = self.cells[:]
        return lambda: frozen

    def install(self, data):
        self.cells = array("q", data)


async def main(directory, node, *addresses):
    founders = dict(enumerate(addresses, 1))
    options = HostOptions(cluster="c", node=int(node), founders=founders, data_dir=Path(directory), tick_seconds=0.03)
    short_log = GroupOptions(catch_up_entries=0, slow_follower_bytes=0, request_seconds=30)
    async with await Host.open(options) as host:
        numbers = Numbers()
        group = await asyncio.wait_for(host.open_group("numbers", numbers, options=short_log), 30)
        while line := await asyncio.to_thread(sys.stdin.readline):
            command, _, argument = line.strip().partition(" ")
            await group.read()
            if command == "write":
                await group.propose(argument.encode())
            elif command == "snapshot":
                await group.snapshot()
            elif command == "backup":
                await backup.save(group, argument)
            print(list(filter(None, numbers.cells)), flush=True)


asyncio.run(main(*sys.argv[1:]))
