"""A host of any release from 0.2 on, which notes each request. It has an admin port if the release has one.

noting_node.py ID DIRECTORY CLIENT_PORT ADMIN_PORT PEER...
"""

import asyncio
import logging
import signal
import sys
from contextlib import AsyncExitStack
from importlib.util import find_spec
from pathlib import Path

from pyraft.host import Host, HostOptions, serve_clients

if HAS_ADMIN := find_spec("pyraft.admin"):
    from pyraft.admin import serve_admin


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
    place = {"data_dir": Path(directory), "log": "segments", "client_address": port}
    options = HostOptions(cluster="c", node=int(id), founders=dict(enumerate(peers, 1)), **place)
    async with await Host.open(options) as host, AsyncExitStack() as ports:
        group = await host.open_group("notes", notes := Notes())
        await ports.enter_async_context(await serve_clients(group, port, query=lambda _: notes.capture()()))
        if HAS_ADMIN:
            await ports.enter_async_context(await serve_admin(host, admin))
        await stop.wait()


logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
asyncio.run(main(*sys.argv[1:]))
