"""Runs the calls of an `async def apply`, one at a time, as jobs of the MachineOwner.

    entries ─> an unfinished call ─> applying pauses ─> await apply ─> replies, reads, other jobs ─> the next call

A call is never cancelled, because a thread that it awaits would go on writing. Closing the group waits for it.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, cast

from pyraft.host.machine import AsyncStateMachine
from pyraft.host.replica.machine.state import Unfinished, checked_replies
from pyraft.host.replica.replica import Replica
from pyraft.host.replica.requests.reads import Reads
from pyraft.util.workers import as_error

logger = logging.getLogger(__name__)

CALL_REQUESTS: int = 1024
"""An `apply` call takes no further entries once it has this many requests."""
_STEPS: Final = 2
"""Event loop iterations to wait between serving a read and calling `apply`. A read inside `asyncio.wait_for` may run in
its own task, so its caller resumes this much later.
"""


class AsyncApply:
    """Runs the `async def apply` calls of one state machine."""

    def __init__(self, replica: Replica, reads: Reads) -> None:
        self._replica = replica
        self._reads = reads
        self._clock = asyncio.get_running_loop().time
        self._began: float | None = None

    @property
    def why_waiting(self) -> str:
        """A message if `apply` has run for half the request timeout (a request may wait for two calls); else empty."""
        limit = self._replica.options.request_seconds / 2
        if self._began is None or self._clock() - self._began <= limit:
            return ""
        return f"the state machine's `apply` has been running for more than {limit:g} s"

    async def finish(self, call: Unfinished) -> float:
        """Run `call` to get its replies, and return the seconds it took. Raises whatever the state machine raises."""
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
