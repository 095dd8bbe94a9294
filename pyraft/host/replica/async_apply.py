"""AsyncApply: runs the calls of an `async def apply`, one at a time, as jobs of the MachineOwner.

    entries ─> an unfinished call ─> applying pauses ─> await apply ─> replies, reads, other jobs ─> the next call

A call is never cancelled, because a thread that it awaits would go on writing. Closing the group waits for it.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, cast

from pyraft.host.base.workers import as_error
from pyraft.host.machine import AsyncStateMachine
from pyraft.host.replica.machine.state import Unfinished, checked_replies
from pyraft.host.replica.replica import Replica
from pyraft.host.replica.requests.reads import Reads

logger = logging.getLogger("pyraft.host.driver")

CALL_REQUESTS: int = 1024
"""A call ends with the entry that brings it to this many requests."""
_STEPS: Final = 2
"""Steps of the event loop between the last reader who is let in and the call. A read inside `asyncio.wait_for` may run
in a task of its own, and its caller resumes that much later."""


class AsyncApply:
    """The calls of one state machine."""

    def __init__(self, replica: Replica, reads: Reads) -> None:
        self._replica = replica
        self._reads = reads
        self._clock = asyncio.get_running_loop().time
        self._began: float | None = None

    @property
    def why_waiting(self) -> str:
        """Says so if the running call makes requests time out, which may have to wait for two calls; else empty."""
        limit = self._replica.options.request_seconds / 2
        if self._began is None or self._clock() - self._began <= limit:
            return ""
        return f"the state machine's `apply` has been running for more than {limit:g} s"

    async def finish(self, call: Unfinished) -> float:
        """Give `call` its replies, and return the seconds that this took. Raises what the state machine does."""
        self._reads.note_torn()
        if self._reads.has_served:
            self._reads.has_served = False
            for _ in range(_STEPS):
                await asyncio.sleep(0)
        self._began = began = self._clock()
        await self._replica.life.scope.run_to_end("applying requests", self._apply(call))
        self._began = None
        if call.error is not None:
            raise call.error
        self._reads.note_whole()
        return self._clock() - began

    async def _apply(self, call: Unfinished) -> None:
        machine = cast(AsyncStateMachine, self._replica.state.machine)
        count = len(call.requests)
        try:
            call.replies = checked_replies(await machine.apply(call.requests), count)
        except (Exception, asyncio.CancelledError) as raised:
            call.error = as_error(raised)
            if self._replica.life.reason and isinstance(raised, Exception):
                logger.exception("group %s: `apply` has failed while the group was closing", self._replica.name)
        except (SystemExit, KeyboardInterrupt) as raised:
            self._replica.life.scope.fail(raised)
            raise
