"""Status: the state of each member, and whether the cluster is healthy enough to stop one of them."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

from ..client import Client, UnavailableError, UnknownOutcomeError
from .cluster import Cluster
from .output import Output, complain, table

_COLUMNS: Final = (
    "ID",
    "ROLE",
    "CLIENTS",
    "VERSION",
    "TERM",
    "APPLIED",
    "LAG",
    "SNAPSHOT",
    "REVISION",
    "KEYS",
    "BYTES",
)

_WORDING: Final = {"snapshot": "makes no snapshots", "differs": "may be wrong", "differs_from_quorum": "is wrong"}
"""How each problem code is phrased for a member. Other codes print as "is unhealthy"."""

State = dict[str, Any]


async def status(cluster: Cluster, _: Namespace, output: Output) -> bool:
    """Print each member's state. Return False unless all members are healthy and have caught up with the leader."""
    states = await cluster.ask_all(partial(_examine, cluster.client))
    known = [state for state in states.values() if state is not None]
    urls = {one["id"]: one["client_url"] for state in known for one in state["members"]}
    commit = max((state["commit"] for state in known), default=0)
    rows: list[list[object]] = []
    for id, state in states.items():
        if state is None:
            rows.append([id, "no answer", urls.get(id), *[None] * 8])
            continue
        progress = [state["term"], state["applied"], commit - state["applied"], state["snapshot_index"]]
        contents = [state["revision"], state["keys"], state["bytes"]]
        rows.append([id, _role(state), urls.get(id), state.get("version"), *progress, *contents])
    output.show(states, table(_COLUMNS, rows))
    problems = [f"member {id} {problem}" for id in states if (problem := _problem(id, states))]
    if not states:
        problems.append("the node that was asked knows no members: it has not joined yet")
    if not output.is_json:
        for problem in problems:
            complain(problem)
    return not problems


async def _examine(client: Client, node: int) -> State:
    """Return a node's state plus `is_caught_up`, which is True if the node served a linearizable read.

    Comparing indexes would not work: under writes they always differ, and without writes even a partitioned node's
    match. The read needs a reply from the leader and every entry committed before it.
    """
    await client.describe(node)  # fail here, so that a hung node costs only one timeout
    try:
        await client.find(node, b"ctl status")
        is_caught_up = True
    except (UnavailableError, UnknownOutcomeError):
        is_caught_up = False
    return await client.describe(node) | {"is_caught_up": is_caught_up}


def _problem(id: int, states: Mapping[int, State | None]) -> str:
    """Return why member `id` is unhealthy, or "" if it is healthy."""
    state = states[id]
    if state is None:
        return "does not answer"
    if state["id"] != id:
        return f"is not at its URL, where node {state['id']} answers: start it with the right --client-url"
    own = next(_own_problems(state), "")
    cause = f"; it {own}" if own else ""
    if not state["leader"]:
        return f"knows no leader: see its log, and whether it reaches the others{cause}"
    if not state["is_caught_up"]:
        return f"has not caught up with the leader: wait, or see its log{cause}"
    if own:
        return own
    if {one["id"] for one in state["members"]} != states.keys():
        return "knows other members than the node that was asked first: ask again, or ask another node"
    return ""


def _own_problems(state: State) -> Iterator[str]:
    """Yield the problems that a member reports which make it unsafe to stop another member."""
    if "problems" in state:
        found = [(one["code"], one["text"]) for one in state["problems"] if one["bars_stopping"]]
    else:  # Release 0.4 and those before it send no list.
        found = [("unfit", state.get("why_unfit")), ("snapshot", state.get("snapshot_problem"))]
        if state.get("differing"):
            found.append(("differs", f"its state differs from that on {', '.join(state['differing'])}"))
    return (f"{_WORDING.get(code, 'is unhealthy')}: {text}" for code, text in found if text)


def _role(state: State) -> str:
    """Return a member's role from its status. The Raft core itself reports learners as followers."""
    if any(one["id"] == state["id"] and one["role"] == "learner" for one in state["members"]):
        return "learner"
    return "candidate" if state["role"] == "PreCandidate" else str(state["role"]).lower()
