"""Announcements: what each member of a group supports and promises, as levels by name.

    a group is opened, or announces something   ─> a note to every node that this one is connected to
    a connection is made                        ─> notes for all open groups, before anything else

So no message of a group arrives before the announcement that held when it was sent. What a node has announced is kept
while it is away, and forgotten when another process of it connects. A name that was not announced has level 0, and a
node of a release without announcements ignores the notes. Nothing of this is replicated, or on the disk.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from types import MappingProxyType
from typing import Final

ANNOUNCE: Final = 7
"""The kind of the notes."""

OWN_PREFIX: Final = "pyraft."
"""Names that begin so are the library's."""
PROMISE: Final = "pyraft.promise_microseconds"
"""The time for which the node gives no vote after a message of a leader (`pyraft.host.replica.leading.promises`)."""
REQUEST_BYTES: Final = "pyraft.request_bytes"
"""The longest request that fits into a message which the node takes."""
ENTRY_REQUESTS: Final = "pyraft.entry_requests"
"""The requests that an entry should have at most; only of a node that applies slowly (`replica.machine.pace`)."""
BEHIND: Final = "pyraft.behind"
"""The node does not keep up (`pyraft.host.replica.fitness`), or does not serve the group."""
FAILED: Final = "pyraft.failed"
"""The key of a request that has failed on the node, which waits for a verdict (`replica.skipping.rules`)."""
DIFFERS: Final = "pyraft.differs."
"""Before a member's id: the index at which its state was seen to differ from the node's (`replica.machine.digests`)."""
DIGEST_VERSION: Final = "pyraft.digest_version"
"""How the node's state machine makes its digest. Digests of different versions are not compared."""
STATE_DIGEST: Final = 1 << 62
"""Added to that version if the digest covers the state machine's state, and none of its replies."""

HOST: Final = 0
"""No group has this number. The levels below are announced for it, and hold for the whole process."""
RELEASE: Final = "pyraft.release"
"""The node's release of pyraft, with three digits for each part: 1.2.3 is 1002003. For people: nothing waits for it."""
PRIORITIES: Final = "pyraft.priorities"
"""The node applies changes of `Members.priorities`."""
QUORUM_READS: Final = "pyraft.quorum_reads"
"""The node answers no read by its lease that asks for a quorum (`replica.requests.reads`)."""
DRAINING: Final = "pyraft.draining"
"""The node is to lead no group (`Host.drain`)."""
SLOW_DISK: Final = "pyraft.slow_disk"
"""The node's disk is slow, or was not long ago: it is to get no group for its priority or for balance."""

Levels = Mapping[str, int]
NOTHING: Final[Levels] = MappingProxyType({})

_MOST_NAMES: Final = 64
_NAME_LENGTH: Final = 100
_GROUPS_A_NOTE: Final = 4096
_LENGTH: Final = struct.Struct(">H")
_GROUP: Final = struct.Struct(">Q")


def with_level(levels: Levels, name: str, level: int) -> Levels:
    """Return `levels` with one that an application announces. Raises TypeError, ValueError."""
    if not isinstance(name, str) or not isinstance(level, int):
        raise TypeError(f"expected a name and a whole number, got {type(name).__name__} and {type(level).__name__}")
    if not (0 < len(name) <= _NAME_LENGTH and name.isascii() and name.isprintable()) or name.startswith(OWN_PREFIX):
        raise ValueError(
            f"expected a name of 1 to {_NAME_LENGTH} printable ASCII characters that does not begin with "
            f"{OWN_PREFIX!r}, got {name[:_NAME_LENGTH]!a}"
        )
    if not 0 <= level < 2**63:
        raise ValueError(f"expected a level in [0, 2^63), got {level}")
    new = {key: value for key, value in {**levels, name: int(level)}.items() if value}
    if sum(not key.startswith(OWN_PREFIX) for key in new) > _MOST_NAMES:
        raise ValueError(f"expected at most {_MOST_NAMES} names for a group; level 0 withdraws one")
    return new


def differing_from(member: int, members: Iterable[int], announced: Callable[[int], Levels]) -> dict[int, int]:
    """Return the `members` whose state differs from that of `member`, as either of the two has announced, and since
    which index. What was seen before one of the two got another digest version does not count.
    """
    own, name = announced(member), f"{DIFFERS}{member}"
    found: dict[int, int] = {}
    for other in sorted(members):
        theirs = announced(other)
        if own and theirs and own.get(DIGEST_VERSION) != theirs.get(DIGEST_VERSION):
            continue
        if index := own.get(f"{DIFFERS}{other}") or theirs.get(name):
            found[other] = index
    return found


def quorum_against(member: int, voters: Collection[int], announced: Callable[[int], Levels]) -> list[int]:
    """Return a quorum of `voters` whose states differ from that of `member`, and not from each other; empty if there is
    none. A digest that covers replies shows no such quorum, since a compatible program may word a reply differently.
    """
    if announced(member).get(DIGEST_VERSION, 0) < STATE_DIGEST:
        return []
    others = list(differing_from(member, voters, announced))
    for witness in others:
        agreeing = set(others).difference(differing_from(witness, others, announced))
        if 2 * len(agreeing) > len(voters) and not any(differing_from(id, agreeing, announced) for id in agreeing):
            return sorted(agreeing)
    return []


def encode(levels: Levels, groups: Sequence[int]) -> Iterator[bytes]:
    """Yield the notes which say that `levels`, and nothing else, holds for each of `groups`."""
    text = _encode_levels(tuple(levels.items()))
    for start in range(0, len(groups), _GROUPS_A_NOTE):
        yield _LENGTH.pack(len(text)) + text + b"".join(map(_GROUP.pack, groups[start : start + _GROUPS_A_NOTE]))


def decode(data: bytes) -> tuple[Levels, list[int]]:
    """Read a note. Values that are no levels are left out, for later versions. Raises ValueError."""
    try:
        end = _LENGTH.size + _LENGTH.unpack_from(data)[0]
        levels = _decode_levels(bytes(data[_LENGTH.size : end]))
        groups = [group for (group,) in _GROUP.iter_unpack(data[end:])]
    except (struct.error, AttributeError, RecursionError) as error:
        raise ValueError("expected an announcement") from error
    return levels, groups


@lru_cache(maxsize=16)  # Thousands of groups announce the same.
def _encode_levels(levels: tuple[tuple[str, int], ...]) -> bytes:
    return json.dumps(dict(levels), sort_keys=True, separators=(",", ":")).encode()


@lru_cache(maxsize=16)
def _decode_levels(text: bytes) -> Levels:
    items = json.loads(text).items()
    return MappingProxyType({name: level for name, level in items if type(level) is int and level > 0})


class Announcements:
    """The announcements of this node and of all others, by group."""

    def __init__(self, node: int, send_all: Callable[[int, bytes], None], changed: Callable[[int], None]) -> None:
        """`send_all(kind, data)` sends a note over every connection; `changed(group)` is called after each change."""
        self._node = node
        self._send_all = send_all
        self._changed = changed
        self._levels: dict[int, dict[int, Levels]] = {node: {}}
        """By node and group."""
        self._processes: dict[int, int] = {}
        """By node, the nonce of the process that has announced them."""

    def of(self, group: int, id: int) -> Levels:
        """Return what node `id` has announced for `group`."""
        return self._levels.get(id, {}).get(group, NOTHING)

    def of_all(self, group: int) -> dict[int, Levels]:
        """Return what the nodes have announced for `group`, by id."""
        return {id: groups[group] for id, groups in self._levels.items() if group in groups}

    def announce(self, group: int, levels: Levels) -> None:
        """Replace what this node announces for `group`."""
        for note in encode(levels, [group]):
            self._send_all(ANNOUNCE, note)
        self._put(self._node, group, levels)

    def first_notes(self) -> Iterator[tuple[int, bytes]]:
        """Yield the notes that a new connection begins with, each with its kind."""
        alike: dict[tuple[tuple[str, int], ...], list[int]] = {}
        for group, levels in self._levels[self._node].items():
            alike.setdefault(tuple(sorted(levels.items())), []).append(group)
        for items, groups in alike.items():
            for note in encode(dict(items), groups):
                yield ANNOUNCE, note

    def note_process(self, id: int, nonce: int) -> None:
        """Take note that the process `nonce` of node `id` has connected."""
        if self._processes.get(id) != nonce:
            self._processes[id] = nonce
            for group in self._levels.pop(id, {}):
                self._changed(group)

    def take_note(self, sender: int, data: bytes) -> None:
        """Take an announcement; what makes no sense is ignored."""
        try:
            levels, groups = decode(data)
        except ValueError:
            return
        for group in groups:
            self._put(sender, group, levels)

    def _put(self, id: int, group: int, levels: Levels) -> None:
        if levels == self.of(group, id):
            return
        if levels:
            self._levels.setdefault(id, {})[group] = levels
        else:
            del self._levels[id][group]
        self._changed(group)
