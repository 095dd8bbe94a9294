"""Routing: what comes from other nodes, to the group that it is for.

messages, offers of snapshots      checked: is the group here, is it the same one, is the sender still a member?
notes                              digests, missed removals, dropped proposals, `base.announcements`, `runtime.rest`
reports                            what was lost, and what became of snapshots
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from typing import Final

from pyraft import StepError
from pyraft.host.base.announcements import ANNOUNCE, DIGEST_VERSION, STATE_DIGEST, Announcements
from pyraft.host.base.lifecycle import Lifecycle
from pyraft.host.errors import LogError
from pyraft.host.log.interface import GroupRecord
from pyraft.host.log.writer import LogWriter
from pyraft.host.net.incoming import Offered
from pyraft.host.net.problems import GroupNotHereError
from pyraft.host.net.snapshot_frames import Ask
from pyraft.host.replica.driver import Driver
from pyraft.host.runtime.complaints import Complaints
from pyraft.host.runtime.rest import Rest
from raftpb import Message

_DIGEST_NOTE: Final = 1
_REMOVAL_NOTE: Final = 2
_DROP_NOTE: Final = 20
"""A forwarded proposal was dropped. Nodes that do not know this note ignore it, and ask again after their back-off."""
_STATE_DIGEST_NOTE: Final = 21
"""A digest without replies. A node that has just gone back to release 0.4 can get a note that was meant for its last
process, and would compare a `_DIGEST_NOTE` of any version.
"""
_GROUP: Final = struct.Struct(">Q")
_DIGEST: Final = struct.Struct(">QQ16s")


class Routing:
    """The functions that a host gives to its transport."""

    def __init__(
        self,
        node: int,
        host: Lifecycle,
        groups: Mapping[int, Driver],
        log: LogWriter,
        send_note: Callable[[int, int, bytes], None],
        fail: Callable[[BaseException], None],
        complaints: Complaints,
        announcements: Announcements,
        rest: Rest,
        note_removal: Callable[[int, int], None],
    ) -> None:
        """Look for running groups in `groups`, until `host` has stopped; give `fail` what ends the host.
        `note_removal` is `GroupTable.note_removal`.
        """
        self._note_removal = note_removal
        self._host = host
        self._node = node
        self._groups = groups
        self._log = log
        self._send_note = send_note
        self._fail = fail
        self._complaints = complaints
        self._announcements = announcements
        self.rest = rest
        self._joining: set[int] = set()
        """Groups whose founding number is being written."""

    def founding_of(self, group: int) -> int:
        """Return the founding number of a group; 0 if it is not known yet."""
        record = self._log.store.groups.get(group)
        return record.founding if record is not None else 0

    def _find(self, sender: int, group: int, founding: int) -> Driver | None:
        """Return the group that something is for; None if it is not to be taken. Raises GroupNotHereError."""
        here = self._groups.get(group)
        if here is None:
            # Compiled code would check for a bool, and a user's store may return 0 or 1 from its database.
            is_destroyed: object = getattr(self._log.store.groups.get(group), "is_destroyed", None)
            state = "destroyed" if is_destroyed else "not open"
            raise GroupNotHereError(f"the group is {state} on node {self._node}")
        if sender in here.members.removed:
            # It was not there when its removal was committed, and nobody sends it the log any more.
            # If the group was recovered, the other old members may follow it, and would never write to this node.
            is_recovered = founding not in (0, self.founding_of(group))
            for id in sorted(here.members.removed) if is_recovered else (sender,):
                self._send_note(id, _REMOVAL_NOTE, _GROUP.pack(group))
            return None
        if here.life.suspended:
            raise GroupNotHereError(here.life.suspended)
        own = self.founding_of(group)
        if founding and own and founding != own:
            raise GroupNotHereError(
                f"group {here.name} of node {self._node} was bootstrapped by other members than that of node {sender}: "
                "give all initial members the same list; if it was recovered, only new members can join it"
            )
        if founding and not own:
            self._adopt(here, founding)
            return None
        if here.is_resting:
            self.rest.wake(group)
        return here

    def _adopt(self, group: Driver, founding: int) -> None:
        """Write down which group this newcomer joins, when a member first writes to it; then listen."""
        number = group.group
        if number in self._joining:
            return
        self._joining.add(number)

        def note_end(failure: LogError | None) -> None:
            self._joining.discard(number)
            if failure is not None:
                self._fail(failure)

        self._log.submit((GroupRecord(number, group.name, founding),), note_end)

    # -- what the transport has to say

    def receive(self, sender: int, group: int, founding: int, message: Message) -> None:
        """Take a message. Raises GroupNotHereError, StepError."""
        here = None if self._host.reason else self._find(sender, group, founding)
        if here is None:
            return
        if here.sender.is_too_old(sender):
            text = f"group {here.name} has leader priorities, and node {sender} needs a later release"
            self._complaints.note_too_old(sender, text)
            raise GroupNotHereError(text)
        self._complaints.note_message(group, sender)
        try:
            if not here.step(message) and message.from_ != self._node:
                self._send_note(message.from_, _DROP_NOTE, _GROUP.pack(group))
        except StepError:
            raise
        except Exception as error:
            self._fail(error)

    def take_offer(self, sender: int, group: int, founding: int, message: Message) -> None:
        """Let a snapshot come, or go on coming. Raises GroupNotHereError, StepError if it need not."""
        here = None if self._host.reason else self._find(sender, group, founding)
        if here is None:
            raise StepError("not now; ask again")
        try:
            here.check_offer(message)
        except StepError:
            raise
        except Exception as error:
            self._fail(error)
            raise StepError("this node has failed") from None

    async def take_ask(self, sender: int, ask: Ask) -> Offered:
        """Return a snapshot for a node that has lost its state. Raises GroupNotHereError, StepError, OSError."""
        here = None if self._host.reason else self._find(sender, ask.group, ask.founding)
        if here is None or sender not in here.members.ids:
            raise StepError("it is for members alone")
        return await here.sender.offer_files(sender, ask.index)

    def note_damaged_snapshot(self, group: int) -> None:
        """Take note that the snapshot of a group cannot be read."""
        if group in self._groups:
            self._groups[group].sender.files.note_damage()

    def take_note(self, sender: int, kind: int, data: bytes) -> None:
        """Take a note; what makes no sense is ignored."""
        if kind in (_DIGEST_NOTE, _STATE_DIGEST_NOTE) and len(data) == _DIGEST.size:
            number, index, digest = _DIGEST.unpack(data)
            group = self._groups.get(number)
            if group is not None and sender in group.members.ids:
                group.applier.compare_digest(sender, index, digest)
        elif kind == _REMOVAL_NOTE and len(data) == _GROUP.size:
            self._note_removal(_GROUP.unpack(data)[0], sender)
        elif kind == _DROP_NOTE and len(data) == _GROUP.size:
            if (group := self._groups.get(_GROUP.unpack(data)[0])) is not None:
                group.note_loss(group.leader)
        elif kind == ANNOUNCE:
            self._announcements.take_note(sender, data)
        elif not self._host.reason:  # a host that has failed answers nobody
            self.rest.take_note(sender, kind, data)

    def note_refusal(self, peer: int, group: int, founding: int, text: str) -> None:
        """Take note that node `peer` does not serve a group."""
        if group in self._groups:
            self._complaints.note_refusal(group, peer, text)
            self._groups[group].note_loss(peer)

    def note_unreachable(self, group: int, peer: int) -> None:
        """Take note that messages to `peer` may have been lost. None was on its way for a group at rest."""
        if group in self._groups and not self._groups[group].is_resting:
            self._groups[group].report_unreachable(peer)

    def note_snapshot(self, group: int, peer: int, ok: bool) -> None:
        """Take note of what became of a snapshot for `peer`."""
        if group in self._groups:
            self._groups[group].sender.report_snapshot(peer, ok)

    # -- what goes out

    def send_digest(self, group: int, members: frozenset[int], index: int, digest: bytes) -> None:
        """Send the digest of this node's state to `members`, or lose it."""
        note = _DIGEST.pack(group, index, digest)
        for id in members:
            version = self._announcements.of(group, id).get(DIGEST_VERSION, 0)
            self._send_note(id, _STATE_DIGEST_NOTE if version >= STATE_DIGEST else _DIGEST_NOTE, note)
