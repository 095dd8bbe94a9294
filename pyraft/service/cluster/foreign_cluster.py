"""Detects an address list that was written for another cluster, but still names a member of this one.

Members do not see a joining node's list, so they add it as a learner. With a foreign list, it does not become a voter
and serves no calls. Lists also differ during a rollout, so one counts as foreign only if it omits most voters and no
voter has the same list.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from pyraft.host import Group, Host
from pyraft.util.command import shell_word_or

_LIST: Final = "service.founders"


def announce_list(group: Group, listed: Sequence[str]) -> None:
    """Announce a digest of this replica's address list to the other members."""
    group.announce(_LIST, _digest(listed))


def why_foreign(host: Host, group: Group, listed: Sequence[str]) -> str:
    """Return why this listed replica must stay a learner (its list is for another cluster), or an empty string."""
    members = group.members
    if host.node not in members.conf_state.learners or host.address not in listed:
        return ""
    if members.goal is not None and host.node in members.goal.voters:  # it replaces a voter, or an operator wants it
        return ""
    addresses = [host.addresses_of(id).address for id in members.voters]
    omitted = sorted(address or "an unknown address" for address in addresses if address not in listed)
    if 2 * len(omitted) <= len(addresses):
        return ""
    announced = group.announcements()
    if any(announced[id].get(_LIST) == _digest(listed) for id in members.voters):
        return ""
    own = shell_word_or(host.address, "ADDRESS")
    return (
        f"this replica has joined a cluster whose voters at {', '.join(omitted)} are not in its PYRAFT_FOUNDERS, so it "
        "neither votes nor serves. If the list names a replica of another cluster by mistake, correct it, empty this "
        f"volume, and run `pyraft remove {own}` in that cluster. If the list is meant, restart a voter with it"
    )


def _digest(listed: Sequence[str]) -> int:
    """Hash the address list to a nonzero number, because announcing 0 withdraws an announcement."""
    return 1 + int.from_bytes(blake2b(",".join(listed).encode(), digest_size=6).digest())
