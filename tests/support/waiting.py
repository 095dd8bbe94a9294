"""Wait for a condition: `until` in asyncio, in real or virtual time, and `blocking_until` in a thread.

Both call `condition` at intervals of `every` seconds, and return its first true result. After each false result they
call `check`, which raises if there is no use in waiting, as `Supervisor.check` does. After `seconds` they raise an
AssertionError, which includes what `explain` returns.
"""

import asyncio
import inspect
import time

SECONDS = 120
"""Only a test that fails waits so long. A busy machine must not reach it."""


async def until(condition, *, seconds=SECONDS, every=0.005, check=None, explain=None):
    """`condition` may return an awaitable. That is awaited, and is cancelled when the time is over."""
    try:
        async with asyncio.timeout(seconds) as timeout:
            while True:
                result = condition()
                if inspect.isawaitable(result):
                    result = await result
                if result:
                    return result
                if check:
                    check()
                await asyncio.sleep(every)
    except TimeoutError as error:
        if timeout.expired():
            raise _failure(seconds, explain) from error
        raise


def blocking_until(condition, *, seconds=SECONDS, every=0.02, check=None, explain=None):
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if check:
            check()
        if time.monotonic() >= deadline:
            raise _failure(seconds, explain)
        time.sleep(every)
    return result


def _failure(seconds, explain):
    details = f": {explain()}" if explain else ""
    return AssertionError(f"the condition was not met within {seconds} s{details}")
