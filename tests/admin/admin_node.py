"""A host with an admin port, as a process: ID DIRECTORY ADMIN_ADDRESS OWN_ADDRESS FOUNDERS [GROUPS]."""

import asyncio
import sys

from pyraft.admin import serve_admin
from pyraft.host import Host, HostOptions
from pyraft.user_input import typed_members


class Counter:
    def __init__(self):
        self.value = 0

    def apply(self, requests):
        self.value += len(requests)
        return [b""] * len(requests)

    def capture(self):
        data = b"%d" % self.value
        return lambda: data

    def install(self, data):
        self.value = int(data)


async def main(id, directory, admin, address, founders, groups="1"):
    founders = typed_members(founders)
    place = {"founders": founders} if int(id) in founders else {"join": list(founders.values()), "advertise": address}
    host = await Host.open(HostOptions(cluster="shop", node=int(id), data_dir=directory, **place))
    async with host, await serve_admin(host, admin):
        await asyncio.gather(*(host.open_group(f"g{number}", Counter()) for number in range(int(groups))))
        await host.failure


asyncio.run(main(*sys.argv[1:]))
