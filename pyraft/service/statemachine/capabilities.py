"""Records in the log which commands each member supports (its "program"), from protocol version 2 on.

    entry    PROGRAM | zlib of (member id, other members with the same program, removed members, program)

Each member logs its program when it has caught up, so `version_gate` knows it even while that member is down. It also
protects the meaning of a logged call: a node stops at the call if its method has the parameters in another order, or
another default for an omitted argument.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec.msgpack import decode, encode

from pyraft.service.encoding.argument_types import Use
from pyraft.service.statemachine.method import Method

PROGRAM: Final = b"\xffprogram"


class _Command(msgspec.Struct, array_like=True):
    least: int
    parameters: list[str]
    defaults: list[bytes]
    """A digest of each parameter's default; empty for a parameter without a default."""
    uses: list[bytes]


class Program(msgspec.Struct, array_like=True):
    """What a member's code supports: its newest application version, and its commands' signatures by name."""

    version: int
    commands: dict[str, _Command]

    @classmethod
    def of(cls, version: int, commands: Iterable[Method]) -> Program:
        """Build the description of code with this newest `version` and these `commands`."""
        described = {}
        for one in sorted(commands, key=lambda method: method.name):
            uses = sorted({use.encode() for use in one.argument_types.allowed})
            described[one.name] = _Command(one.counts.start, one.parameters, one.describe_defaults(), uses)
        return cls(version, described)

    def id(self) -> int:
        """Return a hash of this program that is nonzero, so that it can be announced."""
        return int.from_bytes(blake2b(encode(self), digest_size=8).digest()) >> 1 or 1

    def request(self, member: int, alike: Collection[int], removed: Collection[int]) -> bytes:
        """Return the log entry which records that `member` runs this program."""
        return PROGRAM + zlib.compress(encode((member, sorted(alike), sorted(removed), self)))

    def takes(self, method: Method, count: int) -> bool:
        """Return True if this program has the command `method`, and accepts `count` arguments for it."""
        command = self.commands.get(method.name)
        return command is not None and command.least <= count <= len(command.parameters)

    def unknown(self, method: Method) -> list[Use]:
        """Return the types that `method` allows and this program does not."""
        known = {*self.commands[method.name].uses} if method.name in self.commands else set()
        return [use for use in method.argument_types.allowed if use.encode() not in known]

    def conflict(self, other: Program, name: str, count: int) -> str:
        """Describe how `other` would interpret a call of `name` with `count` arguments differently; else empty."""
        if (one := self.commands.get(name)) is None or (two := other.commands.get(name)) is None:
            return ""
        for position, (here, there) in enumerate(zip(one.parameters, two.parameters, strict=False)):
            if here != there and (here in two.parameters or there in one.parameters):
                return f"another order of the parameters ({', '.join(two.parameters)})"
            defaults = {one.defaults[position], two.defaults[position]}
            if position >= count and len(defaults - {b""}) > 1:
                return f"another default for {here}"
        return ""


class Programs(msgspec.Struct, array_like=True, frozen=True):
    """The members' command descriptions (programs) from the log. Immutable, so a snapshot needs no copy."""

    by_id: dict[int, Program] = {}
    """The programs by their id, oldest first."""
    members: dict[int, int] = {}
    """The id of each member's program."""

    def after(self, request: bytes) -> Programs:
        """Return the result of applying an entry made by `Program.request`."""
        body = zlib.decompress(request[len(PROGRAM) :])
        member, alike, removed, program = decode(body, type=tuple[int, list[int], set[int], Program])
        id = program.id()
        members = {**dict.fromkeys(alike, id), **self.members, member: id}  # a member's own report takes precedence
        members = {one: members[one] for one in sorted(members.keys() - removed)}
        return Programs(
            {key: one for key, one in {**self.by_id, id: program}.items() if key in members.values()}, members
        )

    def of(self, member: int, version: int) -> Program | None:
        """Return a member's program, or None if it is unknown or too old for `version`."""
        program = self.by_id.get(self.members.get(member, 0))
        return program if program is not None and program.version >= version else None

    def conflict(self, own: Program, method: Method, count: int, version: int) -> str:
        """Like `Program.conflict`, against the oldest program that accepts the call, which defines its meaning."""
        taking = (one for one in self.by_id.values() if one.version >= version and one.takes(method, count))
        return own.conflict(next(taking, own), method.name, count)
