"""A trio program that writes a key and reads it. A task makes each call in a worker thread, so others keep running.

    python -m examples.threads.with_trio ID [--first-start]

Cancelling a task only abandons its thread. That does not withdraw its write, which can overwrite a later one.
"""

import sys
import uuid
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

import trio

from pyraft.io import NotServedError

from .node_thread import NodeThread

T = TypeVar("T")


async def in_thread(call: Callable[..., T], *args: object) -> T:
    return await trio.to_thread.run_sync(call, *args, abandon_on_cancel=True)


async def retry(call: Callable[..., T], *args: object) -> T:
    with trio.fail_after(60):
        while True:
            with suppress(NotServedError):
                return await in_thread(call, *args)


async def main(node: NodeThread) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(in_thread, node.ended.result)
        await retry(node.put, b"color", b"red", uuid.uuid4().bytes)
        print("trio reads", await retry(node.get, b"color"))
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    with NodeThread(int(sys.argv[1]), "--first-start" in sys.argv) as node:
        trio.run(main, node)
