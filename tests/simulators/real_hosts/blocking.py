"""The rows of `BlockingGroup`. On a site that is no `BlockingHost` they do nothing."""

import asyncio

from pyraft.host import BlockingGroup, SnapshotDamagedError
from rafttest.host_sim.calls import Row
from rafttest.host_sim.calls.turn import NOT_SERVED, CallFailedError, Proposal, Query


def _blocking(turn):
    if turn.site.blocking is None:
        raise CallFailedError
    return BlockingGroup(turn.site.blocking, turn.group)


async def _result(turn, begin, raises):
    """Wait for the future of `begin`, which is cancelled if the wait is."""

    async def wait():
        return await asyncio.wrap_future(begin())

    return await turn.watch(wait, raises, turn.request_seconds)


async def propose_blocking(turn):
    group = _blocking(turn)
    with Proposal(turn) as one:
        one.take(await _result(turn, lambda: group.propose(one.data), (*NOT_SERVED, ValueError)))


async def read_blocking(turn):
    group, query = _blocking(turn), Query(turn)
    seen = await _result(turn, lambda: group.read(lambda: turn.site.look_at(group.group, query.data)), NOT_SERVED)
    if seen is not None:
        query.take(turn.site.id, *seen)


async def ask_blocking(turn):
    """Make the calls that wait, in a thread."""
    group = _blocking(turn)

    def ask():
        group.announce("blocking", 1)
        assert group.supported("blocking") <= 1
        assert group.status().name == turn.name
        return b"".join(group.backup(max_age=float("inf")))

    await turn.watch(lambda: asyncio.to_thread(ask), (*NOT_SERVED, OSError, SnapshotDamagedError))


BLOCKING_ROWS = (
    Row(propose_blocking, "load", 4, "BlockingGroup.propose(data)"),
    Row(read_blocking, "load", 3, "BlockingGroup.read(look)"),
    Row(
        ask_blocking,
        "load",
        2,
        "BlockingGroup.announce() BlockingGroup.supported() BlockingGroup.status() BlockingGroup.backup()",
    ),
)
