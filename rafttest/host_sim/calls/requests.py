"""Random test actions that write and read through a `Group`."""

from __future__ import annotations

import asyncio
import math
from contextlib import ExitStack, suppress
from typing import Any, Final

from pyraft.host import ClientNumber, SessionExpiredError
from rafttest.host_sim.calls.turn import NOT_SERVED, CallFailedError, Proposal, Query, Turn

_REFUSED: Final = (*NOT_SERVED, ValueError)
"""Allowed errors. A random size limit may reject every request with ValueError."""
_ATTEMPTS: Final = 4


def _random_term(turn: Turn) -> int:
    term = turn.group.term
    return turn.choose.rarely(0, term, term, term + 1, max(1, term - 1), 2**64 - 1)


def _check_term(turn: Turn, proposal: Proposal, term: int) -> None:
    place = turn.history.places.get(proposal.number)
    if term and place is not None and turn.history.applied[place].term != term:
        turn.report("H4", f"a request for term {term} was applied as {turn.history.applied[place]}")


async def propose(turn: Turn) -> None:
    group, term, forward = turn.group, _random_term(turn), turn.choose.rarely(True, False)
    with Proposal(turn) as one:
        one.take(
            await turn.call(lambda: group.propose(one.data, term=term, forward=forward), _REFUSED, turn.request_seconds)
        )
        _check_term(turn, one, term)


async def propose_all(turn: Turn) -> None:
    """Propose several requests at once, and check that they are applied in order."""
    group, term = turn.group, _random_term(turn)
    with ExitStack() as stack:
        proposals = [stack.enter_context(Proposal(turn)) for _ in range(turn.choose.pick((2, 3, 4, 0, 1)))]
        data = [one.data for one in proposals]
        replies = await turn.call(lambda: group.propose_all(data, term=term), _REFUSED, turn.request_seconds)
        for one, reply in zip(proposals, replies, strict=True):
            one.take(reply)
            _check_term(turn, one, term)
    places = [turn.history.places.get(one.number, -1) for one in proposals]
    if places != sorted(places):
        turn.report("H4", f"requests that were proposed in order were applied at places {places}")
    turn.world.count("requests proposed in order", len(proposals))


async def submit(turn: Turn) -> None:
    """Submit a request without waiting for its result."""
    group = turn.group
    with Proposal(turn) as one:
        await turn.do(lambda: group.submit(one.data), _REFUSED)
        one.is_doubtful = True


async def propose_in_session(turn: Turn) -> None:
    """Register a client session, and retry each of its requests on random sites until one answers."""
    session = await turn.call(turn.group.register_client, NOT_SERVED, turn.request_seconds)
    for number in range(1, 2 + turn.choose.below(3)):
        with Proposal(turn) as one:
            if not await _try_anywhere(turn, one, ClientNumber(session, number, number)):
                return


async def _try_anywhere(turn: Turn, one: Proposal, client: ClientNumber) -> bool:
    async def attempt(there: Turn) -> bytes | None:
        try:
            group, raises = there.group, (*_REFUSED, SessionExpiredError)
            return await there.call(lambda: group.propose(one.data, client=client), raises, there.request_seconds)
        except CallFailedError as failure:
            one.is_doubtful |= failure.may_still_happen
            turn.world.count("sessions that were forgotten", int(isinstance(failure.error, SessionExpiredError)))
            return None

    for again in range(_ATTEMPTS):
        sites = turn.choose.some(turn.world.sites(), turn.choose.rarely(1, 2))
        replies = {*await asyncio.gather(*(attempt(turn.at(site)) for site in sites))} - {None}
        if len(replies) > 1:
            turn.report("H4", f"copies of request {one.number} are answered by {replies}")
        if replies:
            one.take(replies.pop() or b"")
            turn.world.count("requests answered at another attempt", int(again > 0))
            return True
        await asyncio.sleep(0.05)
    return False


async def read(turn: Turn) -> bool:
    """Read the state, linearizably unless a `max_age` is chosen. Return False if the group closed right after the
    read.
    """
    group, choose, query = turn.group, turn.choose, Query(turn)
    max_age, forward = choose.rarely(0.0, 1e-9, 0.5, math.inf), choose.rarely(True, False)
    by_future = not max_age and choose.chance(0.2)
    quorum = turn.world.has_quorum_reads and not (max_age or by_future) and choose.chance(0.3)

    async def look() -> tuple[int, bytes] | None:
        if by_future:
            await group.begin_read(forward=forward)
        else:
            await group.read(max_age=max_age, forward=forward, quorum=quorum)
        return turn.site.look_at(group, query.data)

    seen = await turn.call(look, NOT_SERVED, turn.request_seconds)
    if seen is not None and not max_age:
        query.take(turn.site.id, *seen)
        turn.world.count("quorum reads beside a lease" if quorum else "reads by lease", int(group.options.lease_reads))
        if group.options.lease_reads:
            turn.world.meet("lease reads", turn.name)
    return seen is not None


async def ask_wrongly(turn: Turn) -> None:
    """Send an invalid request, which must be refused without side effects."""
    group = turn.group
    text: Any = "text"

    async def submit_text() -> None:
        group.submit(text)

    calls = (
        lambda: group.propose(text),
        lambda: group.propose(bytes(group.options.max_request_bytes + 1)),
        lambda: group.propose(b"", term=-1),
        lambda: group.propose(b"", term=2**64),
        lambda: group.propose(b"", client=text),
        lambda: group.propose_all([b"", text]),
        submit_text,
    )
    with suppress(CallFailedError):
        await turn.expect_refusal(turn.choose.pick(calls), (*_REFUSED, TypeError))
