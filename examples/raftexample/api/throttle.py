"""Throttle: limits the short commands that can cost much: transactions that read or delete a prefix, and revocations.

Every member keeps a reply until its node has answered, and applies an entry without a pause. The host knows only the
size of a command. So these wait here, and go to the log a few at a time, weighed by what the store holds now. That may
change before they are applied, so even the lightest has a weight.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from pyraft.host import ClientNumber, Group, NotLeaderError, NotServedError
from pyraft.host.machine import Waiter

from ..store import Store
from ..store.commands import DELETE_PREFIX, GET, PUTS, decode_command
from ..store.transaction import MAX_DELETED_KEYS, MAX_READ_BYTES
from .turns import Turns

MAX_SENT_BYTES: Final = 16 << 20
"""The total weight of the commands in flight. A reply weighs its size, and the largest deletion weighs all of this."""
MAX_SENT: Final = 64
"""The most commands in flight."""

_LEAST_CHARGE: Final = 16 << 10
"""What any command counts towards `max_waiting_bytes`, since its client may have left."""

Cost = Callable[[], tuple[int, int]]
"""Returns how many bytes a command would read now, and how many keys it would delete."""


def cost_of_transaction(store: Store, command: bytes) -> Cost | None:
    """Return the cost of a valid transaction; None if its length bounds that."""
    _, operations, otherwise = decode_command(command)
    operations += otherwise or ()
    read = [key for kind, key, _ in operations if kind == GET]
    prefixes = [(key, int.from_bytes(limit)) for kind, key, limit in operations if kind == DELETE_PREFIX]
    if not read and not prefixes:
        return None
    written = [(key, len(value)) for kind, key, value in operations if kind in PUTS]
    lengths = dict(sorted(written))  # the longer one, if both branches write a key

    def cost() -> tuple[int, int]:
        size = sum(max(store.length_of(key), lengths.get(key, 0)) for key in read)
        count = 0
        for prefix, limit in prefixes:
            most = min(limit or MAX_DELETED_KEYS, MAX_DELETED_KEYS - count)
            count += len(list(islice(store.keys_below(prefix), most)))
        return min(size, MAX_READ_BYTES), count

    return cost


class _Command:
    """A command that waits, or is in flight. It is the host's `Waiter`, and passes the outcome to `end`."""

    def __init__(self, done: Waiter, send: Callable[[Waiter], object], cost: Cost, charge: int, end: _End) -> None:
        self.waiter, self.send, self.cost, self.charge, self._end = done, send, cost, charge, end
        self.weight = 0

    def done(self) -> bool:
        return False

    def set_result(self, result: bytes, /) -> None:
        self._end(self, result)

    def set_exception(self, exception: Exception, /) -> None:
        self._end(self, exception)


_End = Callable[[_Command, bytes | Exception], None]


class Throttle:
    """The costly commands of one node, in the order of their arrival."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._loop = asyncio.get_running_loop()
        self._turns = Turns()
        self._waiting: deque[_Command] = deque()
        self._charged = self._sent = 0

    async def propose(self, command: bytes, client: ClientNumber | None, cost: Cost, forward: bool) -> bytes:
        """Return the reply to `command`. Raises like `Group.propose`."""
        reply: asyncio.Future[bytes] = self._loop.create_future()
        self.begin(reply, command, client, cost, forward)
        try:
            return await reply
        finally:
            del reply  # Its error would refer to this frame.

    def begin(self, done: Waiter, command: bytes, client: ClientNumber | None, cost: Cost, forward: bool) -> None:
        """Propose `command` in its turn. `done` gets the reply or the error in a later turn of the event loop."""
        send = partial(self._group.begin_request, data=command, client=client, forward=forward)
        one = _Command(done, send, cost, max(len(command) + cost()[0], _LEAST_CHARGE), self._end_soon)
        if self._charged and self._charged + one.charge > self._group.options.max_waiting_bytes:
            reason = "the transactions that are waiting here read too much; try again, or read with GET"
            self._loop.call_soon(_deliver, done, NotServedError(reason, may_still_happen=False))
            return
        self._charged += one.charge
        self._waiting.append(one)
        if len(self._waiting) == 1:
            self._send()

    def _send(self) -> None:
        while self._waiting:
            one = self._waiting[0]
            size, keys = one.cost()
            weight = max(MAX_SENT_BYTES // MAX_SENT, size, MAX_SENT_BYTES * keys // MAX_DELETED_KEYS)
            if self._sent and self._sent + weight > MAX_SENT_BYTES:
                return
            self._waiting.popleft().weight = weight
            self._sent += weight
            try:
                one.send(one)
            except Exception as error:
                one.set_exception(error.with_traceback(None))

    def _end_soon(self, one: _Command, outcome: bytes | Exception) -> None:
        self._loop.call_soon(self._turns.call, partial(self._end, one, outcome))

    def _end(self, one: _Command, outcome: bytes | Exception) -> None:
        self._turns.spend(len(outcome) if isinstance(outcome, bytes) else 0)
        self._charged -= one.charge
        self._sent -= one.weight
        _deliver(one.waiter, outcome)
        if one.weight and isinstance(outcome, NotServedError) and not isinstance(outcome, NotLeaderError):
            while self._waiting:  # Each would otherwise wait for as long again.
                self._waiting.popleft().set_exception(NotServedError(outcome.reason, may_still_happen=False))
        self._send()


def _deliver(done: Waiter, outcome: bytes | Exception) -> None:
    if done.done():
        return
    if isinstance(outcome, bytes):
        done.set_result(outcome)
    else:
        done.set_exception(outcome)
