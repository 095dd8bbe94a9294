"""Both sides of a port for clients: `refusing.py node DIRECTORY PEER`, or `client ADDRESS`."""

import asyncio
import json
import sys
from pathlib import Path

from pyraft.host import Client, Host, HostOptions, RequestRefusedError, serve_clients

TOO_LONG = bytes(2**24 + 1)


class Machine:
    def apply(self, requests):
        return [TOO_LONG for _ in requests]

    def capture(self):
        return bytes

    def install(self, data):
        pass


def check(data):
    code = data.decode()
    if code == "plain":
        raise ValueError("why")
    if code != "apply":
        raise RequestRefusedError(code, "why")


async def node(directory, peer):
    options = HostOptions(cluster="refusing", node=1, data_dir=Path(directory), founders={1: peer})
    async with await Host.open(options) as host:
        group = await host.open_group("main", Machine())
        async with await serve_clients(group, "127.0.0.1:0", query=lambda _: TOO_LONG, check=check) as server:
            print(server.address, flush=True)
            await host.failure


async def client(address):
    async with Client([address], seconds=30) as known, Client([address], group="other", seconds=1) as lost:
        calls = {name: known.propose(name.encode()) for name in ("plain", "argument", "version", "no_space", "apply")}
        calls |= {"too_long": known.read(), "group": lost.read()}
        errors = await asyncio.gather(*calls.values(), return_exceptions=True)
    said = [[type(error).__name__, getattr(error, "code", None), str(error)] for error in errors]
    print(json.dumps(dict(zip(calls, said, strict=True))))


if __name__ == "__main__":
    asyncio.run({"node": node, "client": client}[sys.argv[1]](*sys.argv[2:]))
