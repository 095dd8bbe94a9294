"""Versions: rolling upgrades, which give a state machine new commands while some members still run the old program.

    start the new program, node by node     each announces its newest version; any node can still be downgraded
    Group.upgrade                           once all have announced the version, a request activates it
    apply                                   at the same index on every member; older programs stop here

The active version is part of the state machine's state and snapshots. Every log begins at the oldest version.

A library that wraps the application's code, such as `pyraft.service`, versions its own formats in the same way. These
protocol versions are called levels: `format_levels` is a second `Versions`, and `format_level` is the active one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Protocol

from pyraft.host.errors import NewerVersionError

REFUSED_UPGRADE: Final = b"\xffrefused "
"""Begins a state machine's reply to an upgrade that it has not carried out. The reason follows."""

_MAX_VERSION: Final = 2**63 - 1


@dataclass(frozen=True, slots=True)
class Versions:
    """The versions of a state machine that your code supports, for rolling upgrades.

    Store this object in the state machine's attribute `versions`. In a second attribute, `version`, keep the version
    that the group currently uses (the active version). Once all members run the new code, call `Group.upgrade` to
    switch the group to the new version.

    Raises:
        ValueError: The versions are not integers with `1 <= oldest <= newest`, or `prefix` is empty or not bytes.

    Example:
        ```python
        class Counter:
            versions = Versions(newest=2)
            version = 1
        ```
    """

    newest: int
    oldest: int = 1
    """The version at which a new state begins."""
    name: str = "version"
    """The name under which members announce `newest`."""
    prefix: bytes = b"\xffversion"
    """The prefix of the upgrade request. No other request may begin with these bytes."""

    def __post_init__(self) -> None:
        if not (type(self.oldest) is type(self.newest) is int and 1 <= self.oldest <= self.newest <= _MAX_VERSION):
            raise ValueError(f"expected whole numbers 1 <= oldest <= newest, got {self.oldest!r} and {self.newest!r}")
        if not isinstance(self.prefix, bytes) or not self.prefix:
            raise ValueError(f"expected a prefix of at least one byte, got {self.prefix!r}")

    def request(self, to: int) -> bytes:
        """Return the bytes of the request that switches a group to version `to` of its state machine.

        `Group.upgrade` proposes this request for you.
        """
        return self.prefix + to.to_bytes(max(1, (to.bit_length() + 7) // 8))

    def requested(self, data: bytes) -> int | None:
        """Recognise the request that `Group.upgrade` proposes. Call this in `apply` for every request.

        Args:
            data: The bytes of the request.

        Returns:
            The version to switch to, or `None` for an ordinary request. Ignore a version that is lower than the one
                your state machine already uses.

        Raises:
            NewerVersionError: This code does not support that version. Do not catch the error: the node must stop.

        Example:
            ```python
            requested = self.versions.requested(request.data)
            if requested is not None:
                self.version = max(self.version, requested)
            ```
        """
        if not data.startswith(self.prefix):
            return None
        number = data[len(self.prefix) :]
        to = int.from_bytes(number) if len(number) <= 8 else 0
        return self.check(to, "an upgrade to") if to >= self.oldest and data == self.request(to) else None

    def check(self, version: int, what: str = "a snapshot of") -> int:
        """Check that this code supports the version of a snapshot. Call this in `install`.

        Args:
            version: The version that is stored in the snapshot.
            what: The words that describe the checked object in the error message.

        Returns:
            `version`, unchanged.

        Raises:
            NewerVersionError: `version` is higher than `newest`.

        Example:
            ```python
            self.version = self.versions.check(snapshot["version"])
            ```
        """
        if version > self.newest:
            word = self.name.rpartition(".")[2]
            raise NewerVersionError(
                f"expected {what} {word} {self.newest} or before, got {version}: use a newer version of the program "
                "on this node; after an upgrade a node cannot go back"
            )
        return version


class HasVersions(Protocol):
    """The interface of a state machine that supports rolling upgrades.

    The host tells the other members which versions this node supports, and `Group.upgrade` activates a newer version.
    """

    @property
    def versions(self) -> Versions:
        """The range of state machine versions that the code on this node supports."""
        ...

    @property
    def version(self) -> int:
        """The version of your state machine's behaviour that the group currently uses, called the active version.

        Deploying newer code does not change this number. Your `apply` method updates it when this node applies the
        request that `Group.upgrade` proposes.
        """
        ...


def levels_of(machine: object) -> Versions | None:
    """Return the protocol versions (`format_levels`) that a state machine supports; None if it has none."""
    levels = getattr(machine, "format_levels", None)
    return levels if isinstance(levels, Versions) else None


def check_state(machine: Any) -> None:
    """Raise NewerVersionError if the machine's state has a version or protocol version that its code does not
    support.
    """
    if isinstance(versions := getattr(machine, "versions", None), Versions):
        versions.check(machine.version, "a state of")
    if levels := levels_of(machine):
        levels.check(machine.format_level, "a state of")


@dataclass(frozen=True, slots=True)
class VersionStatus:
    """The versions of a group, as one node sees them."""

    current: int
    """The active version."""
    newest: int
    """The newest version that this node's code supports."""
    members: dict[int, int]
    """The newest version that each member has announced, by node id; 0 if it has announced none."""

    def lacking(self, version: int) -> list[int]:
        """Return the members that have not announced `version`."""
        return [id for id, newest in self.members.items() if newest < version]
