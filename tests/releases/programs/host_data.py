"""Runs on a release from 0.2 on to write a node's data, and on today's code to read it.

    host_data.py write|read FOLDER LOG

Three groups: a state in memory with snapshots in files, one in SQLite, one in RocksDB; and one that was destroyed.
Both ways print the state as JSON. `write` then waits for its standard input to end, or to be killed.
"""

import asyncio
import importlib.util
import json
import sys
from pathlib import Path

from examples.durable_state import Accounts
from examples.large_state import Words
from pyraft.host import GroupError, GroupOptions, Host, HostOptions, backup

OPTIONS = GroupOptions(snapshot_entries=1000, catch_up_entries=3)


def machines(folder, names):
    """Return, by group, a state machine and what reads its state."""
    words, accounts = Words(), Accounts(folder / "accounts")
    found = {
        "memory": (words, lambda: {word.decode(): count for word, count in words.counts.items()}),
        "sqlite": (accounts, lambda: dict(accounts.connection.execute("SELECT name, amount FROM accounts"))),
    }
    if importlib.util.find_spec("rocksdict"):
        from examples import durable_rocksdb

        rocks = durable_rocksdb.Words(folder / "words")
        found["rocksdb"] = (rocks, lambda: {word.decode(): int(count) for word, count in rocks.pairs.items()})
    return {name: one for name, one in found.items() if not names or name in names}


async def fill(group, folder):
    for number in range(30):
        await group.propose(b"bank user-%d %d" % (number % 7, number))
        if number == 10:
            await group.snapshot()
        if number == 19:
            with (folder / f"{group.name}.tar").open("wb") as file:
                async for piece in group.backup():
                    file.write(piece)


async def main(mode, folder, log, *names):
    """`names`: only these groups, of a node that was restored."""
    folder, own = Path(folder), {1: "127.0.0.1:1"}
    options = HostOptions(
        cluster="bank", node=1, founders=own, listen="127.0.0.1:0", data_dir=folder / "data", log=log, tick_seconds=0.02
    )
    found = machines(folder, names)
    async with await Host.open(options) as host:
        for name, (machine, _) in found.items():
            group = await host.open_group(name, machine, options=OPTIONS)
            if mode == "write":
                await fill(group, folder)
            else:
                await group.propose(b"bank reader 1")
                await group.snapshot()
        if mode == "write":
            await (await host.open_group("destroyed", Words())).propose(b"gone")
            await host.destroy_group("destroyed")
            if hasattr(backup, "save_all"):
                await backup.save_all(host, folder / "set")
        elif not names:
            try:
                await host.open_group("destroyed", Words())
                sys.exit("a group that was destroyed is back")
            except GroupError:
                pass
        print(json.dumps({name: state() for name, (_, state) in found.items()}), flush=True)
        await asyncio.to_thread(sys.stdin.read)
    for name in found.keys() - {"memory"}:
        found[name][0].close()


asyncio.run(main(*sys.argv[1:]))
