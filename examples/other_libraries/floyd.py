"""A key-value store for users of floyd. The comments in `main` name floyd's calls.

    python -m examples.other_libraries.floyd

- `Options{members, local_ip, local_port, path}` is `HostOptions(founders=, node=, data_dir=)`, and `single_mode` is one
  initial member. Redirection to the leader is automatic, unless `forward=False`.
- `Write` and `Delete` are `propose`, `Read` is `read()`, and `DirtyRead` is `read(max_age=math.inf)`.
- `GetLeader` and `IsLeader` are `group.leader`, and `GetServerStatus` is `group.status()` with `host.peers()`.
- `AddServer` and `RemoveServer` are `group.change`, and `GetAllServers` is `group.members`.
- `FloydWorker` is `serve_clients`, with `Client`.
"""

import asyncio
import json
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from pyraft.host import Host, HostOptions, Request
from pyraft.processes import free_ports


def to_json(value: object) -> bytes:
    return json.dumps(value).encode()


class Store:
    def __init__(self) -> None:
        self.values: dict[str, str] = {}

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        return [self.write(request.data) for request in requests]

    def write(self, data: bytes) -> bytes:
        # Reply with an error, because an exception would stop every node.
        with suppress(ValueError, RecursionError):
            match json.loads(data):
                case [str(key), str(value)]:
                    self.values[key] = value
                    return b""
                case [str(key), None]:
                    self.values.pop(key, None)
                    return b""
        return b"expected [key, value] as two strings, or [key, null]"

    def capture(self) -> Callable[[], bytes]:
        return partial(to_json, self.values.copy())

    def install(self, data: bytes) -> None:
        self.values = json.loads(data)


async def main() -> None:
    [port] = free_ports(1)
    options = HostOptions(cluster="shop", node=1, data_dir=None, founders={1: f"127.0.0.1:{port}"})
    async with await Host.open(options) as host:
        store = Store()
        group = await host.open_group("store", store)

        await group.propose(to_json(["colour", "green"]))  # Write
        await group.read()  # Read: linearizable, on any node
        print(store.values)

        await group.propose(to_json(["colour", None]))  # Delete
        await group.read(max_age=math.inf)  # DirtyRead: may be stale
        print(store.values)


if __name__ == "__main__":
    asyncio.run(main())
