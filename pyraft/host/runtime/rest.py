"""Rest: a group that has nothing to do takes no ticks, and its leader sends no heartbeats.

    the leader, idle for some ticks      asks the other members, in place of a heartbeat
    a member that has applied all of it  rests, and says so
    the leader, if all have said so      rests
    hosts that share groups at rest      hear one beat of each other at every tick, for all these groups together

A group wakes up with the first request, read or message. A host wakes up the groups that it shares with another one if
that one is silent for a few ticks; then they elect leaders as always. Who wakes up tells those with whom it rested.

A member that is absent (`pyraft.host.runtime.presence`) is not asked, as long as the others are a quorum. The group
wakes up when it is back. This module only decides: `pyraft.host.runtime.clock` gives ticks, and paces these wake-ups.

Any note may be lost. So a beat carries a checksum of the groups that rest with its receiver. If the two hosts disagree
for a few beats, each lists its groups, and the other wakes those that do not rest there.

Only time stands still for a group at rest, so nothing here can break more than its liveness. Leases are measured in
time: groups that have them do not rest. Hosts of an earlier version do not answer, and their groups go on.

Source: CockroachDB's quiescent replicas.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Final

from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.presence import Presence

ASK: Final = 3
"""The kinds of notes; `pyraft.host.runtime.routing` has the others."""
RESTS: Final = 4
WAKE: Final = 5
BEAT: Final = 6
LIST: Final = 8

_ASK: Final = struct.Struct(">QQQ")
_RESTS: Final = struct.Struct(">QQ")
_WAKE: Final = struct.Struct(">Q")
_BEAT: Final = struct.Struct(">Q")
SILENT_TICKS: Final = 3
"""Beats that may be missing, one after the other."""
_DIFFERING_BEATS: Final = 3
"""Beats that may have another checksum, one after the other: groups begin and end their rest at different moments."""
_GROUPS_A_LIST: Final = 4096
_GROUPS_A_BEAT: Final = 256
"""For so many groups that a list would have, one more beat may differ: some of them are always on their way."""
_CROWDED_SHARE: Final = 10
"""Among many awake groups, one rests after this part of its `idle_ticks`."""
_LEAST_IDLE_TICKS: Final = 2
"""Heartbeats between two questions: a follower may need one to learn the commit index."""


@dataclass(slots=True)
class _Question:
    """Question of a leader at its last tick: the last entry, and which members have said that they rest."""

    last: int
    rests: dict[int, bool]
    absent: set[int]


@dataclass(slots=True)
class _Shared:
    """The groups that rest with another node."""

    groups: dict[int, None] = field(default_factory=dict)
    checksum: int = 0
    """The exclusive or of their numbers, which are hashes."""
    silence: int = 0
    """Ticks since its last beat."""
    differing: int = 0
    """Its beats with another checksum, since the last equal one or the last list."""


class Rest:
    """The groups of a host that rest, and the hosts that share them."""

    def __init__(
        self,
        node: int,
        groups: Mapping[int, Driver],
        send_note: Callable[[int, int, bytes], None],
        presence: Presence,
        changed: Callable[[int, bool], None],
    ) -> None:
        """Look for open groups in `groups`, by number. Call `changed(group, is_resting)` when one begins to rest, and
        when one is to be awake, also if it does not rest.
        """
        self._presence = presence
        self._changed = changed
        self._node = node
        self._groups = groups
        self._send_note = send_note
        self._idle: dict[int, tuple[object, int]] = {}
        """Of groups that this node leads: what was applied and read last, and the ticks since then."""
        self._asked: dict[int, _Question] = {}
        self._resting: dict[int, tuple[int, ...]] = {}
        """Groups at rest, and the nodes that they rest with: a leader with all members, the others with the leader."""
        self._shared: dict[int, _Shared] = {}
        """By node."""
        self._without: dict[int, set[int]] = {}
        """Groups that rest without some members, and those members."""
        self._returned: dict[int, None] = {}
        """Those of them that have to wake up, because such a member is back."""

    # -- the clock

    def tick(self) -> None:
        """Tell the other hosts that this one is there, and count for how long they have not."""
        for node, shared in self._shared.items():
            self._send_note(node, BEAT, _BEAT.pack(shared.checksum))
            shared.silence += 1

    # -- going to rest

    def try_to_rest(self, number: int, group: Driver, is_crowded: bool) -> bool:
        """Return True if a group takes no tick this time, because it is idle, and asks whether it may rest.
        `is_crowded`: many groups of this host are awake.
        """
        was_asked = self._asked.pop(number, None) is not None  # and somebody has something to do
        if group.leader != self._node:
            return False
        latest, needed = (group.applier.index, group.requests.reads.fresh_at), group.options.idle_ticks
        if is_crowded:
            needed = min(needed, max(_LEAST_IDLE_TICKS, needed // _CROWDED_SHARE))
        known, ticks = self._idle.get(number, (None, 0))
        is_time = 0 < needed <= ticks and latest == known
        self._idle[number] = (latest, 0 if is_time or latest != known else ticks + 1)
        return is_time and not was_asked and self._ask(number, group, is_crowded)

    def _ask(self, number: int, group: Driver, is_crowded: bool) -> bool:
        """Ask the members of a group that this node leads; return False if it has something to do. A few groups stay
        awake for a node that runs and has not opened them, so that the log names it (`pyraft.host.runtime.complaints`).
        """
        if group.options.lease_reads or group.options.promise_lease:
            return False
        members, presence = group.members, self._presence
        absent = {id for id in members.ids if id != self._node and presence.is_absent(number, id)}
        if absent and (members.is_joint or 2 * len(members.voters - absent) <= len(members.voters)):
            return False
        if not is_crowded and any(map(presence.is_connected, absent)):
            return False
        last = group.applier.index
        others = group.elections.followers_in_step(absent) if group.is_idle(last) else None
        if others is None:
            return False
        if not others:
            self._begin(number, others, absent)
            return True
        self._asked[number] = _Question(last, dict.fromkeys(others, False), absent)
        for id in sorted(others):
            self._send_note(id, ASK, _ASK.pack(number, group.basic_status().term, last))
        return True

    def take_note(self, sender: int, kind: int, data: bytes) -> None:
        """Take a note of another host; what makes no sense is ignored."""
        if kind == BEAT:
            if sender in self._shared:
                self._take_beat(sender, self._shared[sender], data)
        elif kind == LIST and len(data) % _WAKE.size == 0:
            for (number,) in _WAKE.iter_unpack(data):
                if number not in self._asked and sender not in self._resting.get(number, ()):
                    self._send_note(sender, WAKE, _WAKE.pack(number))
        elif kind == ASK and len(data) == _ASK.size:
            number, term, last = _ASK.unpack(data)
            group = self._groups.get(number)
            if group is None or group.leader != sender or group.basic_status().term != term or number in self._resting:
                return
            if group.options.idle_ticks and group.is_idle(last):
                self._begin(number, {sender}, set())
                self._send_note(sender, RESTS, _RESTS.pack(number, term))
        elif kind == RESTS and len(data) == _RESTS.size:
            number, term = _RESTS.unpack(data)
            asked = self._asked.get(number)
            if asked is None or sender not in asked.rests or self._groups[number].basic_status().term != term:
                return
            asked.rests[sender] = True
            if all(asked.rests.values()) and self._groups[number].is_idle(asked.last):
                del self._asked[number]
                self._begin(number, asked.rests, asked.absent)
        elif kind == WAKE and len(data) == _WAKE.size:
            self.wake(_WAKE.unpack(data)[0], tells=False)

    def _begin(self, number: int, others: Iterable[int], absent: set[int]) -> None:
        self._resting[number] = tuple(sorted(others))
        self._idle.pop(number, None)
        self._groups[number].set_resting(True)
        self._changed(number, True)
        if absent:
            self._without[number] = absent
            self.note_members(number)
        for id in self._resting[number]:
            shared = self._shared.setdefault(id, _Shared())
            shared.groups[number] = None
            shared.checksum ^= number

    # -- waking up

    def note_node(self, id: int) -> None:
        """Take note that the connections or the process of node `id` have changed."""
        for number, absent in self._without.items():
            if id in absent:
                self.note_members(number)

    def note_members(self, number: int) -> None:
        """Take note that a member may have come back to a group."""
        if any(not self._presence.is_absent(number, id) for id in self._without.get(number, ())):
            self._returned[number] = None

    def overdue(self, most: int) -> list[int]:
        """Return up to `most` groups that have to wake up: a host that they rest with is silent, or one is back."""
        silent = [shared.groups for shared in self._shared.values() if shared.silence > SILENT_TICKS]
        return list(dict.fromkeys(islice(chain(*silent, self._returned), most)))

    def _take_beat(self, sender: int, shared: _Shared, data: bytes) -> None:
        """Take a beat; that of an earlier version has no checksum."""
        shared.silence = 0
        shared.differing = shared.differing + 1 if data not in (b"", _BEAT.pack(shared.checksum)) else 0
        if shared.differing > _DIFFERING_BEATS + len(shared.groups) // _GROUPS_A_BEAT:
            shared.differing = 0
            numbers = list(shared.groups)
            for start in range(0, len(numbers), _GROUPS_A_LIST):
                self._send_note(sender, LIST, b"".join(map(_WAKE.pack, numbers[start : start + _GROUPS_A_LIST])))

    def wake(self, number: int, tells: bool = True) -> None:
        """Let the time of a group go on, and tell the others unless it was they who said so."""
        self._asked.pop(number, None)
        others = self._resting.pop(number, None)
        if others is None:
            if not tells and number in self._groups:
                self._changed(number, False)
            return
        self._without.pop(number, None)
        self._returned.pop(number, None)
        self._groups[number].set_resting(False)
        self._changed(number, False)
        for id in others:
            if tells:
                self._send_note(id, WAKE, _WAKE.pack(number))
            shared = self._shared[id]
            del shared.groups[number]
            shared.checksum ^= number
            if not shared.groups:
                del self._shared[id]

    def wake_at(self, id: int, number: int) -> None:
        """Tell node `id` that a group is awake here, so that it gives it ticks, too."""
        self._send_note(id, WAKE, _WAKE.pack(number))

    def forget(self, number: int) -> None:
        """Forget a group that is about to be closed here: the others have to find another leader. They may rest already
        if this node has asked them to.
        """
        asked = self._asked.get(number)
        self.wake(number)
        for id in sorted(asked.rests) if asked is not None else ():
            self._send_note(id, WAKE, _WAKE.pack(number))
        self._idle.pop(number, None)
