"""The node of `own_loop` in a thread of its own, for a program that does not use asyncio.

Keep the main thread alive while the node runs. Otherwise Python's thread pools refuse work, and the node dies at its
next snapshot or `save_and_send(in_thread=True)`.
"""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any, Self, TypeVar

from examples.own_loop.node import Node
from examples.own_loop.startup import running_node

T = TypeVar("T")

CLUSTER = {1: "127.0.0.1:7201", 2: "127.0.0.1:7202", 3: "127.0.0.1:7203"}


class NodeThread:
    """Runs a node during a `with` block. Any thread may call `put` and `get`.

    - Without a quorum, a call raises `NotServedError` after five seconds. Its `may_still_happen` says whether a write
      can still take effect. To retry safely, give each write a unique `request_id`.
    - If the node fails, as on a full disk, the future `ended` gets the error. Watch it, and end your program.
    - After a shutdown or a failure, waiting calls raise `NotServedError` or `RuntimeError`, and later ones
      `RuntimeError`. A write that was waiting may still happen.
    """

    def __init__(self, node_id: int, first_start: bool) -> None:
        self._id, self._first_start = node_id, first_start
        self._thread = ThreadPoolExecutor(max_workers=1)
        self._started: Future[tuple[asyncio.AbstractEventLoop, Node]] = Future()
        self._stopping = threading.Event()

    def __enter__(self) -> Self:
        self.ended: Future[None] = self._thread.submit(lambda: asyncio.run(self._run()))
        try:
            self._loop, self._node = self._wait_for(self._started)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.shutdown()
        self.ended.result()  # raises if the node has failed

    def put(self, key: bytes, value: bytes, request_id: bytes = b"") -> None:
        self._call(self._node.put, key, value, request_id)

    def get(self, key: bytes) -> bytes | None:
        return self._call(self._node.get, key)

    async def _run(self) -> None:
        directory = Path(f"data-{self._id}")
        async with running_node(self._id, CLUSTER, directory, first_start=self._first_start) as node:
            self._started.set_result((asyncio.get_running_loop(), node))
            while not self._stopping.is_set():
                await asyncio.sleep(0.1)

    def _call(self, method: Callable[..., Coroutine[Any, Any, T]], *args: object) -> T:
        if self.ended.done():
            raise RuntimeError("the node has stopped")
        return self._wait_for(asyncio.run_coroutine_threadsafe(method(*args), self._loop))

    def _wait_for(self, result: Future[T]) -> T:
        either: list[Future[Any]] = [result, self.ended]
        wait(either, return_when=FIRST_COMPLETED)
        if not result.done() or result.cancelled():
            raise RuntimeError("the node has stopped")
        return result.result()
