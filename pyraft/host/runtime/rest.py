"""Rest: a group that has nothing to do takes no ticks, and its leader sends no heartbeats.

    the leader, idle for some ticks      asks the other members, in place of a heartbeat
    a member that has applied all of it  rests, and says so
    the leader, if all have said so      rests
    hosts that share groups at rest      hear one beat of each other at every tick, for all these groups together

A group wakes up with the first request, read or message. A host wakes up the groups that it shares with another one if
that one is silent for a few ticks; then they elect leaders as always. Who wakes up tells those with whom it rested.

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
from typing import Final

from pyraft.host.replica.driver import Driver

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
_SILENT_TICKS: Final = 3
"""Beats that may be missing, one after the other."""
_DIFFERING_BEATS: Final = 3
"""Beats that may have another checksum, one after the other: groups begin and end their rest at different moments."""
_GROUPS_A_LIST: Final = 4096


@dataclass(slots=True)
class _Question:
    """Question of a leader at its last tick: the last entry, and which members have said that they rest."""

    last: int
    rests: dict[int, bool]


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

    def __init__(self, node: int, groups: Mapping[int, Driver], send_note: Callable[[int, int, bytes], None]) -> None:
        """Look for open groups in `groups`, by number."""
        self._node = node
        self._groups = groups
        self._send_note = send_note
        self._idle: dict[int, tuple[object, int]] = {}
        """Of groups that this node leads: what was applied and read last, and the ticks since then."""
        self._asked: dict[int, _Question] = {}
        self._resting: dict[int, frozenset[int]] = {}
        """Groups at rest, and the nodes that they rest with: a leader with all members, the others with the leader."""
        self._shared: dict[int, _Shared] = {}
        """By node."""

    # -- the clock

    def tick(self, ticks: int, due: float) -> None:
        """Pass time on to the groups that do not rest, as `Driver.tick`, and tell the other hosts that this one is
        there. Wake up the groups of which another member is not.
        """
        for number, group in list(self._groups.items()):
            if number not in self._resting and not self._try_to_rest(number, group):
                group.tick(ticks, due)
        for node, shared in self._shared.items():
            self._send_note(node, BEAT, _BEAT.pack(shared.checksum))
            shared.silence += 1
        for shared in [shared for shared in self._shared.values() if shared.silence > _SILENT_TICKS]:
            for number in list(shared.groups):
                self._groups[number].wake()
                self._groups[number].tick(_SILENT_TICKS, due)

    # -- going to rest

    def _try_to_rest(self, number: int, group: Driver) -> bool:
        """Return True if a group takes no tick this time, because it is idle, and asks whether it may rest."""
        was_asked = self._asked.pop(number, None) is not None  # and somebody has something to do
        if group.leader != self._node:
            return False
        latest = (group.applied, group.fresh_at)
        known, ticks = self._idle.get(number, (None, 0))
        is_time = 0 < group.options.idle_ticks <= ticks and latest == known
        self._idle[number] = (latest, 0 if is_time or latest != known else ticks + 1)
        return is_time and not was_asked and self._ask(number, group)

    def _ask(self, number: int, group: Driver) -> bool:
        """Ask the members of a group that this node leads; return False if it has something to do."""
        if group.options.lease_reads or group.options.promise_lease:
            return False
        others, last = group.idle_followers(), group.applied
        if others is None:
            return False
        if not others:
            self._begin(number, others)
            return True
        self._asked[number] = _Question(last, dict.fromkeys(others, False))
        for id in sorted(others):
            self._send_note(id, ASK, _ASK.pack(number, group.term, last))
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
            if group is None or group.leader != sender or group.term != term or number in self._resting:
                return
            if group.options.idle_ticks and group.is_idle(last):
                self._begin(number, {sender})
                self._send_note(sender, RESTS, _RESTS.pack(number, term))
        elif kind == RESTS and len(data) == _RESTS.size:
            number, term = _RESTS.unpack(data)
            asked = self._asked.get(number)
            if asked is None or sender not in asked.rests or self._groups[number].term != term:
                return
            asked.rests[sender] = True
            if all(asked.rests.values()) and self._groups[number].is_idle(asked.last):
                del self._asked[number]
                self._begin(number, asked.rests)
        elif kind == WAKE and len(data) == _WAKE.size:
            self.wake(_WAKE.unpack(data)[0], tells=False)

    def _begin(self, number: int, others: Iterable[int]) -> None:
        self._resting[number] = frozenset(others)
        self._groups[number].set_resting(True)
        for id in self._resting[number]:
            shared = self._shared.setdefault(id, _Shared())
            shared.groups[number] = None
            shared.checksum ^= number

    # -- waking up

    def _take_beat(self, sender: int, shared: _Shared, data: bytes) -> None:
        """Take a beat; that of an earlier version has no checksum."""
        shared.silence = 0
        shared.differing = shared.differing + 1 if data not in (b"", _BEAT.pack(shared.checksum)) else 0
        if shared.differing > _DIFFERING_BEATS:
            shared.differing = 0
            numbers = list(shared.groups)
            for start in range(0, len(numbers), _GROUPS_A_LIST):
                self._send_note(sender, LIST, b"".join(map(_WAKE.pack, numbers[start : start + _GROUPS_A_LIST])))

    def wake(self, number: int, tells: bool = True) -> None:
        """Let the time of a group go on, and tell the others unless it was they who said so."""
        self._asked.pop(number, None)
        others = self._resting.pop(number, None)
        if others is None:
            return
        self._groups[number].set_resting(False)
        for id in sorted(others):
            if tells:
                self._send_note(id, WAKE, _WAKE.pack(number))
            shared = self._shared[id]
            del shared.groups[number]
            shared.checksum ^= number
            if not shared.groups:
                del self._shared[id]

    def forget(self, number: int) -> None:
        """Forget a group that is about to be closed here: the others have to find another leader. They may rest already
        if this node has asked them to.
        """
        asked = self._asked.get(number)
        self.wake(number)
        for id in sorted(asked.rests) if asked is not None else ():
            self._send_note(id, WAKE, _WAKE.pack(number))
        self._idle.pop(number, None)
