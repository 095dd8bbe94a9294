"""Meta: the state machine of the meta group. Its commands are text, and start with the expected map version.

    VERSION join 1,2,3 2,3,4       a group for each list of nodes
    VERSION members GROUP 1,2,4    set a group's target members
    VERSION leave GROUP
    VERSION move SLOT GROUP
    VERSION cancel SLOT
    VERSION rebalance              spread the slots evenly
    VERSION node NODE ADDRESS PEER from a node: where it serves clients, and where other nodes reach it
    VERSION settled GROUP NUMBER   from a group's leader: that membership change is complete
    VERSION end SLOT NUMBER 1      from a mover: the move is done; 0 if it was undone

From protocol version (level) 2 on (`levels`), GROUP may be 0 for the meta group in `members`, and there are also:

    VERSION replace OLD NEW        node NEW takes the place of node OLD in all groups
    VERSION add GROUP NODE         add one member; `remove` removes one
    VERSION node ... LEVEL         with the newest level that the node knows
    VERSION carried 1,2,3          from the meta leader: the meta group's actual members

From level 3 on:

    VERSION begin ORIGIN LAST      from the meta leader, after a restore or a recovery: skip the versions up to LAST

A command is refused unless the map is at VERSION (0 means any), so two operators cannot both act on the same map. The
reply is the resulting version, followed by the reason if the command was refused.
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
    """The meta group's state machine, which holds the cluster map."""

    versions = LEVELS

    def __init__(self, slots: int = SLOTS) -> None:
        self.map = ClusterMap(owners=(META,) * slots)

    @property
    def version(self) -> int:
        """The current protocol version (not the map's version), under the name that the host reads."""
        return self.map.level

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Apply commands. Each reply holds the map's version and, if the command was refused, the reason."""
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
        """Return the next map after a command of protocol version 2 or 3. Raises RefusedError, ValueError."""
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
        """Return the encoded map, or b"" if `question` already names its current version."""
        return b"" if question == b"%d" % self.map.version else self.map.encode()

    def digest(self) -> bytes:
        """Return the same bytes for equal maps."""
        return blake2b(self.map.encode(), digest_size=16).digest()

    def capture(self) -> Callable[[], bytes]:
        """Return a function that encodes the current map. No copy is needed, since maps are immutable."""
        return self.map.encode

    def install(self, data: bytes) -> None:
        """Replace the map from a snapshot. Raises ValueError if `data` is not a valid map."""
        found = ClusterMap.decode(data)
        LEVELS.check(found.level)
        self.map = found


def check_command(data: bytes) -> None:
    """Raise ValueError for a client command that would apply successfully but leave the map unusable."""
    match data.split()[1:]:
        case [b"carried", *_]:  # members left out of the list would delete their replicas
            raise ValueError("only the leader of the meta group reports its members; use `members 0` or `replace`")
        case [b"begin", *_]:  # The version could overflow the field for move numbers.
            raise ValueError("only the leader of the meta group skips versions")
        case [b"node", _, address, peer, *_]:
            Client([address.decode()])  # validates the address as any client would, without connecting
            normalize_address(peer.decode())


def check_operator_command(data: bytes) -> None:
    """Like `check_command`, but also refuse node-only reports: a false one could make nodes delete or lose slots."""
    check_command(data)
    match data.split()[1:]:
        case [b"node" | b"settled" | b"end" as report, *_]:
            raise ValueError(f"`{report.decode()}` needs the certificate of a node")


def _ids(nodes: bytes) -> list[int]:
    return [int(node) for node in nodes.split(b",")]
