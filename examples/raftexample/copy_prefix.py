"""Keeps a copy of the keys with a prefix through any failure, and prints it at each revision that changes it.

python -m pyraft.examples.raftexample.copy_prefix account/ 127.0.0.1:9121 127.0.0.1:9122 127.0.0.1:9123
"""

import asyncio
from argparse import ArgumentParser
from contextlib import suppress

from .client import HistoryLostError, UnavailableError, apply_changes
from .cluster import Cluster


async def follow(prefix: str, nodes: list[str]) -> None:
    """Export the keys and watch from the next revision. Begin again if the store has lost that history."""
    async with Cluster(nodes) as store:
        while True:
            with suppress(HistoryLostError, UnavailableError):
                exported, copy = await store.items(prefix)
                print(exported, copy, flush=True)
                async for revision, changes in store.watch(prefix, since=exported + 1):
                    apply_changes(copy, changes)
                    print(revision, copy, flush=True)


if __name__ == "__main__":
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("prefix")
    parser.add_argument("nodes", nargs="+", metavar="HOST:PORT")
    given = parser.parse_args()
    with suppress(KeyboardInterrupt):
        asyncio.run(follow(given.prefix, given.nodes))
