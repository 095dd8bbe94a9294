"""A group's members as the status, the metrics and the dashboard show them."""

from __future__ import annotations

from typing import Any

from pyraft.host import Group, GroupStatus, Host


def role_of(status: GroupStatus) -> str:
    """Return Leader, Follower, Candidate, PreCandidate or Removed."""
    return "Removed" if status.is_removed else str(status.core.soft_state.role).removeprefix("State")


def lags_of(status: GroupStatus) -> dict[int, int]:
    """Return each follower's number of unacknowledged entries.

    Only the leader knows this, and only for followers that have responded.
    """
    core = status.core
    return {
        int(id): max(0, int(core.last_index - one.match))
        for id, one in core.progress.items()
        if id != core.id and one.match
    }


def describe_members(host: Host, group: Group) -> list[dict[str, Any]]:
    """Describe each member for the dashboard, as a dict of `id`, `url`, `client_url`, `role` and `becomes_voter`."""
    members = group.members
    goal = members.goal
    addresses = {id: host.addresses_of(id).address or members.addresses.get(id, "") for id in sorted(members.ids)}
    return [
        {
            "id": id,
            "url": f"http://{address}" if address else "",
            "client_url": host.addresses_of(id).client_address,
            "role": "voter" if id in members.voters else "learner",
            "becomes_voter": id not in members.voters and goal is not None and id in goal.voters,
        }
        for id, address in addresses.items()
    ]
