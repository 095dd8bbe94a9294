"""An operator's admin requests to running replicas. They call the admin port's code directly, without HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from pyraft.admin.errors import AdminError
from pyraft.admin.health import Health
from pyraft.admin.state import NodeState, describe
from pyraft.admin.status import summarize
from pyraft.service import HostError
from tests.simulators.deployment.cluster import Replica, Replicas

_ANSWER_SECONDS: Final = 2.0


async def probe(replica: Replica) -> str:
    """Return the reason why `/-/ready` reports the replica as not ready, or "" if it is ready."""
    with suppress(HostError, TimeoutError):
        node = replica.node
        async with asyncio.timeout(_ANSWER_SECONDS):
            return await replica.run(Health(node.host, problem=lambda: node.why_not_ready).problem())
    return "it does not answer"


async def are_ready(replicas: Sequence[Replica]) -> bool:
    """Return True if all `replicas` pass the readiness probe, and none was killed during the probes."""
    if not all(one.is_up for one in replicas):
        return False
    nodes = [one.node for one in replicas]
    reasons = await asyncio.gather(*map(probe, replicas))
    return not any(reasons) and nodes == [one.node for one in replicas if one.is_up]


async def check(cluster: Replicas, asked: Replica) -> list[str]:
    """Return the problems that `pyraft status --check` finds at `asked` before it probes."""
    first = await _report(asked)
    if first is None:
        return ["no node answers"]
    states, failures = {asked.settings.advertise: first}, dict[int, AdminError]()
    peers = dict(first.peers)
    while unasked := sorted(peers.keys() - failures.keys() - {state.id for state in states.values()}):
        id = unasked[0]
        replica = next((one for one in cluster.all if one.settings.advertise == peers[id].address), None)
        state = None if replica is None else await _report(replica)
        if state is None or state.id != id or state.cluster_id not in ("", first.cluster_id):
            failures[id] = AdminError("its admin port does not answer", code="unavailable")
        else:
            states[peers[id].address] = state
            peers = {**state.peers, **peers}
    return summarize(states, [first.id], failures).problems


async def problem_codes(replica: Replica) -> set[str]:
    """Return the problem codes that `replica` reports about itself, or an empty set if it does not answer."""
    state = await _report(replica)
    return set() if state is None else {problem.code for problem in state.problems or ()}


async def _report(replica: Replica) -> NodeState | None:
    with suppress(HostError, TimeoutError):
        node = replica.node
        async with asyncio.timeout(_ANSWER_SECONDS):
            return await replica.run(describe(node.host, (), node.why_not_ready, listed=node.settings.listed))
    return None


async def remove(asked: Replica, id: int) -> bool:
    """Run `pyraft remove` at `asked`. Return True if node `id` is not a member afterwards."""
    with suppress(HostError):
        group = asked.node.group
        await asked.run(group.read())
        goal = group.members.goal
        if id in group.members.ids or (goal is not None and id in goal.voters | goal.learners):
            await asked.run(group.change(remove=[id], seconds=_ANSWER_SECONDS))
        return True
    return False
