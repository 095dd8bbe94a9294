"""Quiescence: an idle group gets no ticks, and its leader sends no heartbeats.

    the leader, idle for some ticks        asks the other members to quiesce, instead of sending a heartbeat
    a member that has applied everything   quiesces, and confirms
    the leader, once all have confirmed    quiesces
    hosts that share quiesced groups       send each other one beat per tick, for all these groups together

A group wakes on the first request, read or message, and tells the members that quiesced with it. If another host is
silent for a few ticks, the groups shared with it wake and elect leaders as usual.

An absent member (`pyraft.host.runtime.presence`) is not asked if the others are a quorum. The group wakes when it is
back. This module only decides; `pyraft.host.runtime.clock` gives ticks and paces the wake-ups.

Any of these notes may be lost, so a beat carries a checksum of the shared quiesced groups. If the checksums differ for
a few beats, each host lists its groups, and the other wakes those that are not quiesced on its side.

Quiescing only stops a group's time, so it can harm only liveness. Leases are measured in time, so groups that use them
never quiesce.

Source: CockroachDB's quiescent replicas.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Mapping
from itertools import chain, islice
from typing import Final

from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.presence import Presence

ASK: Final = 3
"""The kinds of notes used for quiescing. `pyraft.host.runtime.routing` has the other kinds."""
QUIESCED: Final = 4
WAKE: Final = 5
BEAT: Final = 6
LIST: Final = 8

_ASK: Final = struct.Struct(">QQQ")
_QUIESCED: Final = struct.Struct(">QQ")
_WAKE: Final = struct.Struct(">Q")
_BEAT: Final = struct.Struct(">Q")
SILENT_TICKS: Final = 3
"""Number of consecutive beats that a host may miss before the groups shared with it wake."""
_DIFFERING_BEATS: Final = 3
"""Consecutive beats whose checksum may differ, since hosts quiesce and wake a group at different moments."""
_GROUPS_A_LIST: Final = 4096
_GROUPS_A_BEAT: Final = 256
"""One more differing beat is tolerated per this many shared groups, since some are always changing state."""
_CROWDED_SHARE: Final = 10
"""When many groups are awake, a group's `idle_ticks` is divided by this."""
_MIN_IDLE_TICKS: Final = 2
"""`_CROWDED_SHARE` does not reduce `idle_ticks` below this: between two quiesce requests, a follower may need a
heartbeat to learn the commit index.
"""


class _QuiesceRequest:
    """A leader's pending quiesce request: its last index, who has confirmed, and the absent members."""

    def __init__(self, last: int, confirmed: dict[int, bool], absent: set[int]) -> None:
        self.last = last
        self.confirmed = confirmed
        self.absent = absent


class _Shared:
    """The quiesced groups that this node shares with one other node."""

    def __init__(self) -> None:
        self.groups: dict[int, None] = {}
        self.checksum = 0
        """The XOR of the group numbers, which are hashes."""
        self.silence = 0
        """Ticks since the other node's last beat."""
        self.differing = 0
        """Number of beats with a different checksum since the last match or the last LIST."""


class Quiescence:
    """Tracks a host's quiesced groups, and the hosts that share them."""

    def __init__(
        self,
        node: int,
        groups: Mapping[int, Driver],
        send_note: Callable[[int, int, bytes], None],
        presence: Presence,
        changed: Callable[[int, bool], None],
    ) -> None:
        """Track the open `groups`, given by number.

        `changed(group, is_resting)` is called when a group quiesces or must be awake, even if it was not quiesced.
        """
        self._presence = presence
        self._changed = changed
        self._node = node
        self._groups = groups
        self._send_note = send_note
        self._idle: dict[int, tuple[object, int]] = {}
        """For each group that this node leads, its last applied index and read time, and the ticks since they
        changed.
        """
        self._asked: dict[int, _QuiesceRequest] = {}
        self._quiescent: dict[int, tuple[int, ...]] = {}
        """By quiesced group, the nodes that it quiesced with: the followers for a leader, the leader for a follower."""
        self._shared: dict[int, _Shared] = {}
        """The shared quiesced groups, by node."""
        self._without: dict[int, set[int]] = {}
        """For each group that quiesced without some members, those absent members."""
        self._returned: dict[int, None] = {}
        """The quiesced groups that must wake because an absent member is back."""

    # -- the clock

    def tick(self) -> None:
        """Send a beat to each host that shares quiesced groups, and count the ticks since its last beat."""
        for node, shared in self._shared.items():
            self._send_note(node, BEAT, _BEAT.pack(shared.checksum))
            shared.silence += 1

    # -- quiescing

    def try_to_quiesce(self, number: int, group: Driver, is_crowded: bool) -> bool:
        """Ask an idle group's members to quiesce if that is due. Return True if the group should skip this tick.

        `is_crowded` says that many groups of this host are awake.
        """
        was_asked = self._asked.pop(number, None) is not None  # still pending, so some member was busy
        if group.leader != self._node:
            return False
        latest, needed = (group.applier.index, group.requests.reads.fresh_at), group.options.idle_ticks
        if is_crowded:
            needed = min(needed, max(_MIN_IDLE_TICKS, needed // _CROWDED_SHARE))
        known, ticks = self._idle.get(number, (None, 0))
        is_time = 0 < needed <= ticks and latest == known
        self._idle[number] = (latest, 0 if is_time or latest != known else ticks + 1)
        return is_time and not was_asked and self._ask(number, group, is_crowded)

    def _ask(self, number: int, group: Driver, is_crowded: bool) -> bool:
        """Ask the members of a group that this node leads to quiesce. Return False if the group must stay awake.

        Unless the host is crowded, a group stays awake for a running node that has not opened it, so that this is
        logged (`pyraft.host.runtime.stall_warnings`).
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
        self._asked[number] = _QuiesceRequest(last, dict.fromkeys(others, False), absent)
        for id in sorted(others):
            self._send_note(id, ASK, _ASK.pack(number, group.basic_status().term, last))
        return True

    def take_note(self, sender: int, kind: int, data: bytes) -> None:
        """Handle a quiescing note from another host. Invalid notes are ignored."""
        if kind == BEAT:
            if sender in self._shared:
                self._take_beat(sender, self._shared[sender], data)
        elif kind == LIST and len(data) % _WAKE.size == 0:
            for (number,) in _WAKE.iter_unpack(data):
                if number not in self._asked and sender not in self._quiescent.get(number, ()):
                    self._send_note(sender, WAKE, _WAKE.pack(number))
        elif kind == ASK and len(data) == _ASK.size:
            number, term, last = _ASK.unpack(data)
            group = self._groups.get(number)
            if (
                group is None
                or group.leader != sender
                or group.basic_status().term != term
                or number in self._quiescent
            ):
                return
            if group.options.idle_ticks and group.is_idle(last):
                self._begin(number, {sender}, set())
                self._send_note(sender, QUIESCED, _QUIESCED.pack(number, term))
        elif kind == QUIESCED and len(data) == _QUIESCED.size:
            number, term = _QUIESCED.unpack(data)
            asked = self._asked.get(number)
            if asked is None or sender not in asked.confirmed or self._groups[number].basic_status().term != term:
                return
            asked.confirmed[sender] = True
            if all(asked.confirmed.values()) and self._groups[number].is_idle(asked.last):
                del self._asked[number]
                self._begin(number, asked.confirmed, asked.absent)
        elif kind == WAKE and len(data) == _WAKE.size:
            self.wake(_WAKE.unpack(data)[0], tells=False)

    def _begin(self, number: int, others: Iterable[int], absent: set[int]) -> None:
        self._quiescent[number] = tuple(sorted(others))
        self._idle.pop(number, None)
        self._groups[number].set_quiesced(True)
        self._changed(number, True)
        if absent:
            self._without[number] = absent
            self.note_members(number)
        for id in self._quiescent[number]:
            shared = self._shared.setdefault(id, _Shared())
            shared.groups[number] = None
            shared.checksum ^= number

    # -- waking up

    def note_node(self, id: int) -> None:
        """Record that the connections or the process of node `id` have changed."""
        for number, absent in self._without.items():
            if id in absent:
                self.note_members(number)

    def note_members(self, number: int) -> None:
        """Schedule a quiesced group to wake if one of its absent members is back."""
        if any(not self._presence.is_absent(number, id) for id in self._without.get(number, ())):
            self._returned[number] = None

    def overdue(self, most: int) -> list[int]:
        """Return up to `most` groups that must wake, because a host that shares them is silent or a member is back."""
        silent = [shared.groups for shared in self._shared.values() if shared.silence > SILENT_TICKS]
        return list(dict.fromkeys(islice(chain(*silent, self._returned), most)))

    def _take_beat(self, sender: int, shared: _Shared, data: bytes) -> None:
        """Handle a beat from `sender`."""
        shared.silence = 0
        shared.differing = shared.differing + 1 if data != _BEAT.pack(shared.checksum) else 0
        if shared.differing > _DIFFERING_BEATS + len(shared.groups) // _GROUPS_A_BEAT:
            shared.differing = 0
            numbers = list(shared.groups)
            for start in range(0, len(numbers), _GROUPS_A_LIST):
                self._send_note(sender, LIST, b"".join(map(_WAKE.pack, numbers[start : start + _GROUPS_A_LIST])))

    def wake(self, number: int, tells: bool = True) -> None:
        """Wake a group, and tell the other members unless `tells` is false because one of them sent the WAKE."""
        self._asked.pop(number, None)
        others = self._quiescent.pop(number, None)
        if others is None:
            if not tells and number in self._groups:
                self._changed(number, False)
            return
        self._without.pop(number, None)
        self._returned.pop(number, None)
        self._groups[number].set_quiesced(False)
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
        """Tell node `id` that a group is awake on this node, so that it ticks the group too."""
        self._send_note(id, WAKE, _WAKE.pack(number))

    def forget(self, number: int) -> None:
        """Forget a group that is about to be closed, and wake the other members so that they can elect a leader.

        This includes members that were only asked to quiesce, since they may have done so.
        """
        asked = self._asked.get(number)
        self.wake(number)
        for id in sorted(asked.confirmed) if asked is not None else ():
            self._send_note(id, WAKE, _WAKE.pack(number))
        self._idle.pop(number, None)
