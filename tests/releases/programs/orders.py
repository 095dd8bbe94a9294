"""A service in two compatible versions, for releases from 0.4 on. The second gives its orders another field.

orders.py VERSION node NAME=VALUE...       runs a replica with these settings
orders.py VERSION place ADDRESSES COUNT    places orders
"""

import asyncio
import logging
import signal
import sys
from dataclasses import dataclass

from pyraft.service import Service, Settings, State, command, connect

VERSION, MODE, *ARGUMENTS = sys.argv[1:]


@dataclass
class Order:
    item: str
    if VERSION == "2":
        note: str = ""


class Shop(State):
    orders: dict[int, Order] = {}  # noqa: RUF012

    @command
    def place(self, count: int) -> Order:
        for _ in range(count):
            order = self.orders[len(self.orders)] = Order("tea")
        return order


async def serve():
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    variables = dict(f"PYRAFT_{one}".split("=", 1) for one in ARGUMENTS)
    async with Service(Shop, settings=Settings.from_env(variables)) as app:
        while not stopped.is_set():  # members compare their states more often; no option asks for that
            applier = app.node.group.driver.applier
            if applier.is_readable:
                applier.send_digest()
                print("digest at", applier.index, flush=True)
            await asyncio.sleep(0.1)


if MODE == "node":
    asyncio.run(serve())
else:
    with connect(Shop, addresses=ARGUMENTS[0].split(",")) as client:
        client.call(Shop.place, int(ARGUMENTS[1]))
