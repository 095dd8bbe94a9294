"""OwnedState: a durable state machine whose saved state says under which log it was made.

An index means nothing without its log. Two founders with empty volumes write another history with the same cluster id,
members and terms, so the owner is the data directory's random number, with the group's. It is kept by `migrate-log`
and `recover`, and is new after `restore`. A state without an owner, as 1069777 wrote it, gets one at its next commit.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from pyraft.host.machine import Capture, DurableStateMachine, HasDigest, Request
from pyraft.host.machine_kinds import has_digest, is_durable
from pyraft.host.replica.machine.state import Machine
from pyraft.host.snapshots.saved import owner_of, with_owner
from pyraft.host.snapshots.store import SnapshotReader


def owned(machine: Machine, directory: int, group: int) -> Machine:
    """Return `machine` as the host uses it for `group` in the data directory of that number."""
    if not is_durable(machine):
        return machine
    kind = _WithDigest if has_digest(machine) else OwnedState
    return kind(machine, f"{directory:x}/{group:x}")


class OwnedState:
    """A DurableStateMachine that adds the owner to all that another one saves."""

    def __init__(self, machine: DurableStateMachine, owner: str) -> None:
        self.machine = machine
        self._owner = owner

    def __getattr__(self, name: str) -> object:
        """Return an attribute that a state machine need not have, such as `versions` or `has_partial_digest`."""
        return getattr(self.machine, name)

    def is_foreign(self, saved: bytes) -> bool:
        """Tell whether `saved` is known to be of another data directory or group."""
        return owner_of(saved) not in ("", self._owner)

    def apply(self, requests: Sequence[Request]) -> Sequence[bytes]:
        """As in StateMachine."""
        return self.machine.apply(requests)

    def capture(self) -> Capture:
        """As in FileStateMachine."""
        return self.machine.capture()

    def install_files(self, reader: SnapshotReader) -> None:
        """As in FileStateMachine."""
        reader.attach_saved(with_owner(reader.saved, self._owner))
        self.machine.install_files(reader)

    def saved(self) -> bytes:
        """As in DurableStateMachine."""
        return self.machine.saved()

    def save(self, saved: bytes) -> None:
        """As in DurableStateMachine."""
        self.machine.save(with_owner(saved, self._owner))

    def sync(self) -> None:
        """As in DurableStateMachine."""
        self.machine.sync()


class _WithDigest(OwnedState):
    def digest(self) -> bytes:
        return cast(HasDigest, self.machine).digest()
