"""Random test actions for `Client` and `ClientServer`."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from pyraft.host import Client, NotServedError, SessionExpiredError
from rafttest.host_sim.calls.site import PLACE_BYTES
from rafttest.host_sim.calls.turn import CallFailedError, Proposal, Query, Turn
from rafttest.host_sim.calls.world import OWN_TASK

_RAISES: Final = (NotServedError, SessionExpiredError, ValueError)


async def use_client(turn: Turn) -> int:
    """Create a client, send requests singly or concurrently, and close it, possibly while requests are in flight.

    Return the number of answers.
    """
    choose, world = turn.choose, turn.world
    sites = world.sites()
    addresses = [site.client_address for site in choose.some(sites, choose.rarely(len(sites), 1, 2))]
    seconds = choose.rarely(3.0, 1e-9, 0.1, 15.0)
    rounds = [[ask_write], [ask_read]]
    rounds += [[choose.pick((ask_write, ask_read))] * choose.rarely(1, 3) for _ in range(choose.below(6))]
    lifetime = choose.rarely(None, 0.0, 0.001, 0.004, 0.03, 0.3)
    forward = world.has_forwarding and choose.chance(0.8)

    async def ask(client: Client) -> int:
        answers = 0
        for calls in rounds:
            tasks = [asyncio.create_task(call(turn, client, seconds), name=OWN_TASK) for call in calls]
            answers += sum(await asyncio.gather(*tasks))
            if not answers:
                break
        if forward:
            world.count("answers to forwarding clients", answers)
        return answers

    async def program() -> int:
        limits, random = turn.site.settings.limits, choose.random().random
        client = Client(
            addresses,
            group=turn.name,
            seconds=seconds,
            tls=world.client_tls,
            limits=limits,
            random=random,
            forward=forward,
        )
        async with client:
            asking = asyncio.create_task(ask(client), name=OWN_TASK)
            await asyncio.wait([asking], timeout=None if lifetime is None else lifetime * (1 + choose.below(8)) / 4)
            world.count("clients closed while they were busy", int(not asking.done()))
            with suppress(CallFailedError):
                await turn.watch(client.close, seconds=1.0)
            return await asking

    return await world.run_client(program)


async def ask_write(turn: Turn, client: Client, seconds: float) -> bool:
    """Propose through `client`; return True if it was answered."""
    with suppress(CallFailedError), Proposal(turn) as one:
        try:
            one.take(await turn.watch(lambda: client.propose(one.data), _RAISES, seconds))
        except CallFailedError as failure:
            one.is_doubtful = isinstance(failure.error, SessionExpiredError)
            raise
        turn.world.count("requests from outside")
    return one.is_answered


async def ask_read(turn: Turn, client: Client, seconds: float) -> bool:
    """Read through `client`; return True if it was answered."""
    query = Query(turn)
    try:
        answer = await turn.watch(lambda: client.read(query.data), _RAISES, seconds)
    except CallFailedError:
        return False
    query.take(0, int.from_bytes(answer[:PLACE_BYTES]), answer[PLACE_BYTES:])
    turn.world.count("reads from outside")
    return True


async def ask_node(turn: Turn) -> None:
    """Register a node-local query handler, which needs no group, and check its answer through a client."""
    site, world = turn.site, turn.world
    await turn.do(lambda: site.server.add_local("node", lambda query: b"%s of %d" % (query, site.id)))

    async def program() -> bytes:
        random = turn.choose.random().random
        async with Client([site.client_address], group="node", seconds=1.0, tls=world.client_tls, random=random) as one:
            return await turn.watch(lambda: one.read(b"name"), _RAISES, 1.0)

    if (answer := await world.run_client(program)) != b"name of %d" % site.id:
        turn.report("H4", f"a node is asked for its name, and the answer is {answer!r}")


async def restart_port(turn: Turn) -> None:
    """Close the client port, then reopen the same server or start a new one."""
    first = turn.choose.pick(("", turn.name))
    with suppress(CallFailedError):
        await turn.call(turn.site.stop_listening)
    await turn.call(lambda: turn.site.listen(first))
    turn.world.count("ports for clients opened again")


async def withdraw_group(turn: Turn) -> None:
    """Briefly remove a group from the client port.

    Its clients are redirected to a random node, sent on to their own next node, or refused.
    """
    where = turn.choose.pick([None, "", *(site.client_address for site in turn.world.sites())])
    await turn.do(lambda: turn.site.server.redirect(lambda _: where))
    await turn.do(lambda: turn.site.server.remove(turn.name))
    await asyncio.sleep(turn.choose.pick((0.0, 0.05, 0.5)))
    await turn.do(lambda: turn.site.serve(turn.name))


async def refuse_requests(turn: Turn) -> None:
    """Make the client port's `check` callback refuse all requests for a short time."""
    turn.site.refuses_requests = True
    await asyncio.sleep(turn.choose.pick((0.05, 0.5, 2.0)))
    turn.site.refuses_requests = False
