"""A host that notes each request.

noting_node.py ID DIRECTORY CLIENT_PORT ADMIN_PORT PEER...
"""

import asyncio
import logging
import signal
import sys
from contextlib import AsyncExitStack
from pathlib import Path

from pyraft.admin import serve_admin
from pyraft.host import Host, HostOptions, serve_clients


class Notes:
    def __init__(self):
        self.notes = []

    def apply(self, requests):
        self.notes += [request.data for request in requests]
        return [b""] * len(requests)

    def capture(self):
        data = b" ".join(self.notes)
        return lambda: data

    def install(self, data):
        self.notes = data.split()


async def main(id, directory, port, admin, *peers):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, (stop := asyncio.Event()).set)
    place = {"data_dir": Path(directory), "client_address": port}
    options = HostOptions(cluster="c", node=int(id), founders=dict(enumerate(peers, 1)), **place)
    async with await Host.open(options) as host, AsyncExitStack() as ports:
        group = await host.open_group("notes", notes := Notes())
        await ports.enter_async_context(await serve_clients(group, port, query=lambda _: notes.capture()()))
        await ports.enter_async_context(await serve_admin(host, admin))
        await stop.wait()


logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
asyncio.run(main(*sys.argv[1:]))
