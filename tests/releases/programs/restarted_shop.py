"""`restarted_shop.py FOLDER ADDRESS...` starts a node for each address, sells once, and prints the tax."""

import asyncio
import logging
import sys
from pathlib import Path

from pyraft.service import Service, Settings, State, command

FOLDER, *ADDRESSES = sys.argv[1:]


class Shop(State):
    tax: int = 0

    @command
    def sell(self) -> int:
        self.tax += 19
        return self.tax


async def main():
    founders = dict(enumerate(ADDRESSES, 1))
    each = [Settings(node=id, founders=founders, data_dir=Path(FOLDER, str(id)), tick_seconds=0.02) for id in founders]
    apps = [Service(Shop, settings=settings) for settings in each]
    await asyncio.gather(*(app.start() for app in apps))
    try:
        print("tax", await apps[0].call(Shop.sell))
    finally:
        for app in apps:
            await app.stop()


logging.basicConfig(level=logging.ERROR)
asyncio.run(main())
