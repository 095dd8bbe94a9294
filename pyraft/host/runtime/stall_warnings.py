"""Logs, once, why a group cannot work and how to fix it.

A group may normally lack a leader for a second. After several election timeouts, this is logged with the reason why
each voter is unreachable. Groups with the same problem share one line. A node that does not serve a group and a disk
that does not finish a write are logged too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from pyraft.host.net.transport import PeerStatus
from pyraft.host.replica.driver import Driver

logger = logging.getLogger(__name__)

_SECONDS: Final = 5.0
"""Seconds that a problem, such as a missing leader, must last before it is logged."""
_NAMES: Final = 3
"""Maximum number of groups named in one log line. The rest are counted."""


class _Refusal:
    """A node's reason for not serving a group. The node sends it only once."""

    def __init__(self, text: str, is_logged: bool = False) -> None:
        self.text = text
        self.is_last = True
        """True if the node has sent no message for the group since its refusal."""
        self.silence = 0
        """Ticks for which this node has led the group without hearing from the refusing node."""
        self.is_logged = is_logged


class StallWarnings:
    """Detects lasting problems in a host's groups, and logs each once."""

    def __init__(self, tick_seconds: float, peers: Callable[[], dict[int, PeerStatus]]) -> None:
        self._timeout_ticks = max(1, round(_SECONDS / tick_seconds))
        self._peers = peers
        self._leaderless: dict[int, int] = {}
        """By group, ticks without a leader."""
        self._refusals: dict[int, dict[int, _Refusal]] = {}
        """Refusals by group and node. They are kept, because a node that closes a group again does not repeat its
        refusal.
        """
        self._logged: set[int] = set()
        """The groups that were logged as leaderless, and still are."""
        self._too_old: set[int] = set()
        self._is_disk_stuck = False

    def note_refusal(self, group: int, node: int, text: str) -> None:
        """Record that `node` does not serve `group`."""
        refusals = self._refusals.setdefault(group, {})
        refusals[node] = _Refusal(text, is_logged=node in refusals and refusals[node].is_logged)

    def note_message(self, group: int, node: int) -> None:
        """Record that `node` has sent a message for `group`, and so serves it."""
        if group in self._refusals and (refusal := self._refusals[group].get(node)) is not None:
            refusal.is_last, refusal.silence = False, 0
            refusal.is_logged = False

    def note_too_old(self, node: int, text: str) -> None:
        """Log, once for all groups, that the messages of `node` are refused because its release is too old."""
        if node not in self._too_old:
            self._too_old.add(node)
            logger.error("%s", text)

    def forget(self, group: int) -> None:
        """Forget a group that was closed."""
        self._leaderless.pop(group, None)
        self._refusals.pop(group, None)
        self._logged.discard(group)

    def on_ticks(self, ticks: int, groups: Mapping[int, Driver]) -> None:
        """Advance the awake `groups` by `ticks`, and log the problems that have lasted long enough."""
        stuck = []
        new: dict[int, int] = {}
        for number, group in groups.items():
            if group.log.ticks_under_way >= self._timeout_ticks:
                stuck.append(group.name)
            if group.leader or group.life.is_removed or group.life.suspended:  # these are logged elsewhere
                if number in self._leaderless:
                    del self._leaderless[number]
                    self._logged.discard(number)
            else:
                self._leaderless[number] = self._leaderless.get(number, 0) + ticks
                if number not in self._logged:
                    new[number] = self._leaderless[number]
        if new and max(new.values()) >= self._timeout_ticks:
            self._log_leaderless(
                [number for number, waited in new.items() if 2 * waited >= self._timeout_ticks], groups
            )
        if self._refusals:
            self._log_refusals(ticks, groups)
        if stuck and not self._is_disk_stuck:
            text = "no write to the log has ended for %d s: the disk is overloaded, or hangs, and holds up group %s"
            logger.warning(text, _SECONDS, some(stuck))
        self._is_disk_stuck = bool(stuck)

    def _log_leaderless(self, numbers: list[int], groups: Mapping[int, Driver]) -> None:
        """Log that these groups have no leader; those with the same reason share a line."""
        reasons: dict[str, list[str]] = {}
        for number in numbers:
            self._logged.add(number)
            reasons.setdefault(self.explain(groups[number]), []).append(groups[number].name)
        for reason, names in reasons.items():
            logger.warning("no leader for %d s in group %s: %s", _SECONDS, some(names), reason)

    def explain(self, group: Driver) -> str:
        """Return why `group` has no leader, as far as this node can tell, and what to do."""
        members = group.members
        if group.id not in members.ids:
            if group.basic_status().is_member:
                return "this node has not applied the group's initial membership yet; its disk or CPU is overloaded"
            return (
                "this node waits to be admitted; add it at a member of the group. An id that was removed cannot return"
            )
        peers = self._peers()
        away = []
        for id in sorted(members.voters - {group.id}):
            peer = peers.get(id)
            refusal = self._refusals.get(group.group, {}).get(id)
            if refusal is not None and refusal.is_last:
                away.append(f"node {id}: {refusal.text}")
            elif peer is None or not peer.connected:
                away.append(f"node {id}: {peer.problem if peer is not None and peer.problem else 'not connected'}")
        unreachable = f"{len(away)} of {len(members.voters)} voters cannot be reached ({'; '.join(away)})"
        if waiting := group.elections.why_waiting:
            return f"{unreachable}; {waiting}" if away else waiting
        return unreachable if away else "all voters can be reached; an election is under way"

    def _log_refusals(self, ticks: int, groups: Mapping[int, Driver]) -> None:
        """Log the nodes that do not serve a group that this node leads. Only a leader hears from all members."""
        waiting: list[tuple[Driver, int, _Refusal]] = []
        for number, group in groups.items():
            for node, refusal in self._refusals.get(number, {}).items():
                is_waiting = group.leader == group.id and not group.is_resting and node in group.members.ids
                refusal.silence = refusal.silence + ticks if is_waiting else 0
                if 2 * refusal.silence >= self._timeout_ticks and not refusal.is_logged:
                    waiting.append((group, node, refusal))
        if all(refusal.silence < self._timeout_ticks for _, _, refusal in waiting):
            return
        peers = self._peers()
        names: dict[tuple[int, str], list[str]] = {}
        for group, node, refusal in waiting:
            if node in peers and peers[node].connected:
                refusal.is_logged = True
                names.setdefault((node, refusal.text), []).append(group.name)
            else:  # a lost connection is logged elsewhere
                refusal.silence = 0
        for (node, text), alike in names.items():
            logger.warning("group %s: node %d does not serve it: %s", some(alike), node, text)


def some(names: Sequence[str]) -> str:
    """Join the first few `names`, and add a count of the rest."""
    more = f" and {len(names) - _NAMES} more" if len(names) > _NAMES else ""
    return ", ".join(names[:_NAMES]) + more
