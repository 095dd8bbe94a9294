"""The event loop of a `LoopThread`, which can still look up host names after the program's main thread has ended."""

from __future__ import annotations

import asyncio
import socket
import threading
from concurrent.futures import Future
from contextlib import suppress
from typing import Any


class BackgroundLoop(asyncio.SelectorEventLoop):
    """asyncio looks up names in a thread pool, and Python's pools refuse work once the main thread has ended."""

    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Look up a name in the pool, or else in a daemon thread.

        The look-up never runs on the loop, which must stay free to interrupt the holders of lost locks.
        """
        with suppress(RuntimeError):  # If the error has another cause, the second look-up raises it again.
            return await super().getaddrinfo(*args, **kwargs)
        addresses: Future[Any] = Future()

        def look_up() -> None:
            if addresses.set_running_or_notify_cancel():
                try:
                    addresses.set_result(socket.getaddrinfo(*args, **kwargs))
                except Exception as error:
                    addresses.set_exception(error)

        threading.Thread(target=look_up, name="pyraft look-up", daemon=True).start()
        return await asyncio.wrap_future(addresses)
