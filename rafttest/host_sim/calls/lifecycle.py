"""Random test actions that open, close and destroy groups and hosts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, Final

from pyraft.host import GroupError
from rafttest.host_sim.calls.turn import CallFailedError, Turn
from rafttest.host_sim.calls.world import GroupFacts

_RAISES: Final = (GroupError, TimeoutError)


async def open_group(turn: Turn) -> None:
    """Try to open a group, even if it is already open, closing or destroyed."""
    await turn.call(lambda: turn.site.open_group(turn.name), _RAISES)


async def open_wrongly(turn: Turn) -> None:
    """Check that opening a group with an invalid state machine or name is refused."""
    machine: Any = SimpleNamespace(apply=list, capture=lambda: bytes, install=len)
    name, wrong = "never opened", turn.choose.pick(("apply", "capture", "install", ""))
    if not wrong:
        name *= 100
    elif turn.choose.chance(0.5):
        setattr(machine, wrong, _yield_replies if wrong == "apply" else asyncio.sleep)
    else:
        delattr(machine, wrong)
    await turn.expect_refusal(lambda: turn.site.host.open_group(name, machine), (TypeError, ValueError))


async def _yield_replies(requests: Sequence[object]) -> AsyncIterator[bytes]:
    for _ in requests:
        yield b""


async def found_group(turn: Turn) -> None:
    """Bootstrap a new group on some members of the first group. The other sites open it in their next `reopen`."""
    world = turn.world
    members = world.groups[world.first_group].members.ids
    ids = [site.id for site in world.sites() if site.id in members]
    if ids and world.allows_changes and len(world.groups) < world.most_groups:
        name = f"group-{len(world.groups) + 1}"
        world.groups[name] = GroupFacts(turn.choose.some(ids, turn.choose.pick((3, 1, 2, 5))))
        world.note(f"found {name} {world.groups[name].founders}")
        world.count("groups founded at run time")
        await open_group(Turn(world, turn.choose, turn.label, turn.site, name))


async def close_group(turn: Turn) -> None:
    """Close a group in one of three ways, and perhaps open it again at once."""
    site, group, way = turn.site, turn.group, turn.choose.rarely("host", "group", "abandon")
    with suppress(CallFailedError):
        if way == "host":
            await turn.call(lambda: site.close_group(turn.name, site.host.close_group), _RAISES)
        elif way == "group":
            await turn.call(lambda: group.close("closed by a drawn call"))
        else:
            await turn.do(group.abandon)
        turn.world.count("groups closed")
    await _open_soon(turn)


async def destroy_group(turn: Turn) -> None:
    """Destroy a group on this site, and check that it cannot be reopened. Spare the first group where it is needed."""
    site, world = turn.site, turn.world
    if turn.name == world.first_group and (site.id in turn.facts.needed or site.id in world.staying):
        return
    turn.facts.destroyed.add(site.id)
    try:
        await turn.call(lambda: site.close_group(turn.name, site.host.destroy_group), _RAISES)
    except CallFailedError:
        await _open_soon(turn)
    else:
        world.count("groups destroyed")
        await open_group(turn)
        turn.report("H17", "the group was destroyed, and is open again")


async def _open_soon(turn: Turn) -> None:
    for _ in range(turn.choose.below(3)):
        with suppress(CallFailedError):
            await open_group(turn)
        await asyncio.sleep(turn.choose.pick((0.0, 0.002, 0.02)))


async def close_host(turn: Turn) -> None:
    """Close the host, sometimes before its client port, and sometimes after an application failure."""
    site, choose = turn.site, turn.choose
    site.is_closing = True
    with suppress(CallFailedError):
        if choose.chance(0.2):
            await turn.do(lambda: site.host.fail(DrawnFailureError("the application gives up")))
        if choose.chance(0.5):
            await turn.call(site.host.close, (TimeoutError,))
    while True:
        try:
            await turn.call(site.close)
        except CallFailedError as failure:
            if failure.error is None and site in turn.world.sites():  # The call was cancelled, so retry.
                continue
        return


class DrawnFailureError(Exception):
    """An application failure that the test injects on purpose."""
