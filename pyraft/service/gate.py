"""Gate: whether a call may be made now, so that no member meets a command that it cannot apply.

A method's `since` must be in force. In case its author has forgotten `since`, members also announce the commands that
they know, by name and number of arguments, and the types within the arguments (`ArgumentTypes`), as a Bloom filter
in 32 levels. It catches nearly all such mistakes, among the members that have connected. One that it misses stops the
members that lack the command; those that lack a field drop it, with a warning.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import Final

from pyraft.host import Group, Host, VersionError
from pyraft.service.argument_types import Use
from pyraft.service.machine import Machine
from pyraft.service.method import Method

_COMPLETE: Final = "service.calls"
"""Announced after the levels of the filter, which have a number after this name."""
_LEVELS: Final = 32
_LEVEL_BITS: Final = 63
_HASHES: Final = 3


class Gate:
    """The methods that can be called in one group. Making it announces those of this program."""

    def __init__(self, host: Host, group: Group, machine: Machine) -> None:
        self._machine = machine
        methods = machine.schema.by_head.values()
        self.open_commands: set[Method] = set()
        """Commands that need no further check. They have been called, so no member can do without them any more."""
        self._group = group
        levels: dict[str, int] = {}
        for form in (form for method in methods if not method.is_query for form in _forms(method)):
            for name, bit in _places(form):
                levels[name] = levels.get(name, 0) | bit
        for name, level in {**levels, _COMPLETE: 1}.items():
            group.announce(name, level)

    async def keep_logged(self) -> None:
        """Log this program."""

    def check(self, method: Method, request: bytes) -> None:
        """Raise VersionError unless `request`, a call of `method`, may be made while `version` is in force."""
        if method in self.open_commands:
            return
        version = self._machine.version
        if method.level > self._machine.format_level:
            raise VersionError(f"this needs level {method.level}: run `pyraft upgrade`")
        if method.since > version:
            raise VersionError(
                f"{method.title} needs version {method.since}, and the service is at {version}: start the new program "
                "on all nodes, then run `pyraft upgrade`"
            )
        if method.is_query:
            return
        status = self._group.version_status()
        outdated = status.lacking(version) if status else []  # they stop at the upgrade, before any later call
        members = self._group.announcements().items()
        heard = {id: levels for id, levels in members if _COMPLETE in levels and id not in outdated}
        form = request[: len(method.head) + 1]
        if lacking := [id for id, levels in heard.items() if not _has(levels, form)]:
            raise VersionError(
                f"the members {lacking} run a program that lacks {method.title}, or has it with other parameters: "
                "start this program there, or remove them. A new command needs since=, and an old one must not change"
            )
        types = method.argument_types
        unknown = {
            use: id for id, levels in heard.items() for use in types.allowed if not _has(levels, _form(method, use))
        }
        for use in types.used(method.arguments(request)) if unknown else ():
            if use in unknown:
                raise VersionError(
                    f"member {unknown[use]} runs a program whose {method.title} does not take {use.what} at "
                    f"`{method.parameters[use.position]}{use.path}`: start this program on all members first"
                )
        if not unknown and all(_has(levels, form) for levels in heard.values() for form in method.forms):
            self.open_commands.add(method)


def _forms(method: Method) -> list[bytes]:
    """Return what a member announces for a command."""
    return [*method.forms, *(_form(method, use) for use in method.argument_types.allowed)]


def _form(method: Method, use: Use) -> bytes:
    return method.head + f"{use.position}{use.path} {use.what}".encode(errors="replace")


def _has(levels: Mapping[str, int], form: bytes) -> bool:
    return all(levels.get(name, 0) & bit for name, bit in _places(form))


def _places(form: bytes) -> Iterator[tuple[str, int]]:
    """Yield the names of the levels that stand for a form of a call, each with its bit."""
    number = int.from_bytes(blake2b(form, digest_size=8).digest())
    for _ in range(_HASHES):
        number, place = divmod(number, _LEVELS * _LEVEL_BITS)
        yield f"{_COMPLETE}.{place // _LEVEL_BITS}", 1 << place % _LEVEL_BITS
