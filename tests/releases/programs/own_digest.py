"""`own_digest.py FOLDER` prints the digest version that a class with its own digest announces."""

import asyncio
import sys

from pyraft.service import Service, Settings, State, command


class Counter(State):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1

    def digest(self) -> bytes:
        return b"%d" % self.value


async def main():
    settings = Settings(data_dir=sys.argv[1], listen="127.0.0.1:0", client_listen="127.0.0.1:0")
    app = Service(Counter, settings=settings)
    async with app:
        await app.call(Counter.add)
        announced = app.node.group.announcements()[app.node.id]
    print(announced["pyraft.digest_version"])


asyncio.run(main())
