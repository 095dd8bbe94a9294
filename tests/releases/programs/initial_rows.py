"""A bank whose `schema` once inserted its first row: `initial_rows.py STEP FOLDER ADDRESS_1 ADDRESS_2 ADDRESS_3`.

found      node 1 serves with that statement
remove     the statement is gone; node 2 joins, replays the whole log, and becomes the leader
put-back   the statement is back; node 2 is drained, and node 3 replaces it
replace    the same without the statement

Each step prints the balances of its nodes.
"""

import asyncio
import sys
from contextlib import AsyncExitStack, closing
from pathlib import Path

from pyraft.host import Host, HostOptions, SqliteStateMachine

step, folder, addresses = sys.argv[1], Path(sys.argv[2]), dict(enumerate(sys.argv[3:], 1))
ROW = "INSERT OR IGNORE INTO bank VALUES (1, 1000);"


class Bank(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS bank (id INTEGER PRIMARY KEY, amount);" + ROW * (step in ("found", "put-back"))

    def apply_request(self, connection, request):
        connection.execute(request.data.decode())
        return b""


async def main():
    hosts, groups, banks = {}, {}, {}

    async def start(id):
        place = {"founders": {1: addresses[1]}} if id == 1 else {"join": [addresses[1]], "advertise": addresses[id]}
        banks[id] = stack.enter_context(closing(Bank(folder / f"state-{id}")))
        options = HostOptions(cluster="c", node=id, data_dir=folder / f"data-{id}", tick_seconds=0.02, **place)
        hosts[id] = await stack.enter_async_context(await Host.open(options))
        groups[id] = await hosts[id].open_group("bank", banks[id], founders=[1] * (id == 1))

    async with asyncio.timeout(60), AsyncExitStack() as stack:
        await start(1)
        if step == "remove":
            await groups[1].propose(ROW.encode())
            await start(2)
            await groups[1].change(add={2: addresses[2]})
            await groups[1].transfer(2)
        elif step != "found":
            await start(2)
            await groups[2].read()
            await hosts[2].drain()
            await groups[1].change(remove=[2])
            del groups[2]
            await start(3)
            await groups[1].change(add={3: addresses[3]})
        await groups[1].propose(b"UPDATE bank SET amount = amount - 100")
        for group in groups.values():
            await group.read()
        print("balances:", *(banks[id].connection.execute("SELECT amount FROM bank").fetchone()[0] for id in groups))


asyncio.run(main())
