"""Meta: the state machine of the meta group. Its commands are words, and begin with a version of the map.

    VERSION join 1,2,3 2,3,4       a group for each list of nodes
    VERSION members GROUP 1,2,4    the members that a group shall have
    VERSION leave GROUP
    VERSION move SLOT GROUP
    VERSION cancel SLOT
    VERSION rebalance              about as many slots for each group
    VERSION node NODE ADDRESS PEER from a node: where it serves clients, and where other nodes reach it
    VERSION settled GROUP NUMBER   from the leader of a group: it has the members of that change
    VERSION end SLOT NUMBER 1      from those who carry out moves: it is done; 0 if it was undone

From level 2 on (`levels`), GROUP may be 0 for the meta group in `members`, and there are also:

    VERSION replace OLD NEW        node NEW takes the place of node OLD in all groups
    VERSION add GROUP NODE         one member more; `remove`: one less
    VERSION node ... LEVEL         with the newest level that the node knows
    VERSION carried 1,2,3          from the leader of the meta group: the members that it has

From level 3 on:

    VERSION begin ORIGIN LAST      from that leader, after a restore or a recovery: skip the versions up to LAST

The command is refused if the map has another version by then, so that of two operators who decide by the same map, one
is refused; 0 stands for any. The reply is the version that follows, and the reason if it was refused.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from hashlib import blake2b

from pyraft.host import Client, Request, normalize_address

from ..levels import CHANGES_NODES, LEVELS, SKIPS_NUMBERS
from ..slots import META, SLOTS
from . import changes
from .changes import RefusedError
from .cluster_map import ClusterMap

USAGE = (
    "expected VERSION and one of: join NODES..., members GROUP NODES, leave GROUP, move SLOT GROUP, cancel SLOT, "
    "rebalance"
)


def end_command(slot: int, number: int, is_moved: bool) -> bytes:
    """Return the command that ends move `number` of a slot."""
    return b"0 end %d %d %d" % (slot, number, is_moved)


def decode_reply(reply: bytes) -> int:
    """Return the version in a reply. Raises RefusedError if the command was refused."""
    version, _, refused = reply.partition(b" ")
    if refused:
        raise RefusedError(refused.decode())
    return int(version)


class Meta:
    """The map, as the log makes it."""

    versions = LEVELS

    def __init__(self, slots: int = SLOTS) -> None:
        self.map = ClusterMap(owners=(META,) * slots)

    @property
    def version(self) -> int:
        """The level in force, under the name that the host asks for."""
        return self.map.level

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Change the map; reply to each with the version, and the reason if it was refused."""
        return [self._apply(request.data) for request in requests]

    def _apply(self, data: bytes) -> bytes:
        refused = ""
        level = LEVELS.requested(data)
        try:
            new = self._change(data.split()) if level is None else replace(self.map, level=max(level, self.version))
            if new != self.map:
                self.map = replace(new, version=new.version + 1)
        except RefusedError as error:
            refused = str(error)
        except ValueError:
            refused = USAGE
        return f"{self.map.version} {refused}".strip().encode()

    def _change(self, words: list[bytes]) -> ClusterMap:
        """Return the next map. Raises RefusedError, ValueError."""
        expected = int(words[0]) if words else 0
        if expected not in (0, self.map.version):
            raise RefusedError(f"expected version {expected} of the map, got {self.map.version}; look at it again")
        match words[1:]:
            case [b"join", *groups]:
                return changes.join(self.map, [_ids(nodes) for nodes in groups])
            case [b"members", group, nodes]:
                return changes.change_members(self.map, int(group), _ids(nodes))
            case [b"settled", group, change]:
                return changes.settle(self.map, int(group), int(change))
            case [b"leave", group]:
                return changes.leave(self.map, int(group))
            case [b"move", slot, to]:
                return changes.move(self.map, int(slot), int(to))
            case [b"cancel", slot]:
                return changes.cancel(self.map, int(slot))
            case [b"rebalance"]:
                return changes.rebalance(self.map)
            case [b"node", node, address, peer]:
                return changes.announce(self.map, int(node), address.decode(), peer.decode())
            case [b"end", slot, number, is_moved]:
                return changes.end(self.map, int(slot), int(number), is_moved == b"1")
        if self.version < CHANGES_NODES:
            raise ValueError(words)
        return self._change_nodes(words[1:])

    def _change_nodes(self, words: list[bytes]) -> ClusterMap:
        """Return the next map after a command of level 2 or 3. Raises RefusedError, ValueError."""
        match words:
            case [b"replace", node, new]:
                return changes.replace_node(self.map, int(node), int(new))
            case [b"node", node, address, peer, level] if int(level) >= CHANGES_NODES:
                return changes.announce(self.map, int(node), address.decode(), peer.decode(), int(level))
            case [b"add" | b"remove" as how, group, node]:
                nodes_after = changes.members_after(self.map, int(group), int(node), how == b"add")
                return changes.change_members(self.map, int(group), nodes_after)
            case [b"carried", nodes]:
                return changes.note_meta(self.map, _ids(nodes))
            case [b"begin", origin, last] if self.version >= SKIPS_NUMBERS:
                return changes.begin(self.map, origin.decode(), int(last))
        raise ValueError(words)

    def answer(self, question: bytes) -> bytes:
        """Return the map, as `ClusterMap.decode` reads it; nothing if its version is the one in `question`."""
        return b"" if question == b"%d" % self.map.version else self.map.encode()

    def digest(self) -> bytes:
        """Return the same bytes for equal maps."""
        return blake2b(self.map.encode(), digest_size=16).digest()

    def capture(self) -> Callable[[], bytes]:
        """Keep the map, which never changes."""
        return self.map.encode

    def install(self, data: bytes) -> None:
        """Replace the map. Raises ValueError if `data` is none."""
        found = ClusterMap.decode(data)
        LEVELS.check(found.level)
        self.map = found


def check_command(data: bytes) -> None:
    """Raise ValueError for a client's command that would be applied, and leave a map that nobody can follow."""
    match data.split()[1:]:
        case [b"carried", *_]:  # the members that it leaves out would delete their replicas
            raise ValueError("only the leader of the meta group reports its members; use `members 0` or `replace`")
        case [b"begin", *_]:  # The version could outgrow the numbers of moves.
            raise ValueError("only the leader of the meta group skips versions")
        case [b"node", _, address, peer, *_]:
            Client([address.decode()])  # raises as it would for every client; it connects to nobody
            normalize_address(peer.decode())


def check_operator_command(data: bytes) -> None:
    """As `check_command`, for a client that is no node. A false report would make nodes delete or lose slots."""
    check_command(data)
    match data.split()[1:]:
        case [b"node" | b"settled" | b"end" as report, *_]:
            raise ValueError(f"`{report.decode()}` needs the certificate of a node")


def _ids(nodes: bytes) -> list[int]:
    return [int(node) for node in nodes.split(b",")]
