"""A counter for users of braft. The comments name the callback that each method replaces.

python -m examples.other_libraries.braft
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from pyraft.host import Host, HostOptions, Request
from pyraft.processes import free_ports


def encode(value: int) -> bytes:
    return str(value).encode()


class Counter:
    def __init__(self) -> None:
        self.value = 0

    def apply(self, requests: Sequence[Request]) -> list[bytes]:  # on_apply
        return [self.add(request.data) for request in requests]

    def add(self, amount: bytes) -> bytes:
        # Reply with an error, because an exception would stop every node.
        if len(amount) > 18 or not amount.removeprefix(b"-").isdigit():
            return b"expected a number of at most 18 digits"
        self.value += int(amount)
        return encode(self.value)

    def capture(self) -> Callable[[], bytes]:  # on_snapshot_save
        # The host calls the returned function in another thread.
        return partial(encode, self.value)

    def install(self, data: bytes) -> None:  # on_snapshot_load
        self.value = int(data)


async def main() -> None:
    [port] = free_ports(1)
    options = HostOptions(cluster="shop", node=1, data_dir=None, founders={1: f"127.0.0.1:{port}"})
    async with await Host.open(options) as host:
        counter = Counter()
        group = await host.open_group("counter", counter)
        print("reply:", await group.propose(b"5"))
        await group.read()  # a linearizable read, which works on any node
        print("value:", counter.value)


if __name__ == "__main__":
    asyncio.run(main())
