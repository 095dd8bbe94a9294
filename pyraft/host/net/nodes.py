"""NodeTable: what this node knows of the nodes of its cluster, and whom it speaks to.

Two nodes that connect tell each other who they are (`Hello`), and each judges the other by the same rules; see the
table in docs/contributing/wire.md. A refusal has one text, written so that it makes sense on both sides.

Invariants: a node's directory never changes once it is known; its incarnation never falls; nothing is learnt from a
node that is refused, or refuses this one.

Source: etcd server/etcdserver/api/rafthttp, which checks cluster id and version and sends X-PeerURLs.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final

from pyraft.host.base.workers import outlive
from pyraft.host.identity import MAX_ADDRESS_BYTES, MAX_ID, Identity, cluster_id, drawn_id, normalize_address
from pyraft.host.net.callers import Callers
from raftpb.errors import reduce_error

logger = logging.getLogger("pyraft.host.nodes")

MAX_NODES: Final = 10_000
"""So many nodes are remembered. Beyond, removed ones are forgotten first; then no new node is let in."""

MAX_NAME_BYTES: Final = 200
"""The longest name of a cluster."""

_MAX_NUMBER: Final = 2**64 - 1
_FORMAT: Final = 1


class Refusal(IntEnum):
    """The reason why two nodes do not speak to each other. The numbers are on the wire."""

    UNKNOWN = 0
    """A code of a later version."""
    MALFORMED = 1
    PROTOCOL = 2
    OTHER_NAME = 3
    OTHER_CLUSTER = 4
    WRONG_NODE = 5
    """Another node listens at the address."""
    SAME_ID = 6
    OTHER_DIRECTORY = 7
    STALE = 8
    """An older process, or a copy of a directory."""
    REMOVED = 9
    NO_MEMBER = 10
    BUSY = 11
    """For now: too much at a time, or it is stopping."""
    OTHER_CERTIFICATE = 12
    """Its certificate is not that of the node that it says it is."""
    UNKNOWN_GROUP = 13
    """To a client: the node serves no group of that name."""
    WAITING = 14
    """To a joiner: this node is of no cluster either. The text begins with its address and a space."""


class PeerRefusedError(Exception):
    """Two nodes do not speak to each other; `text` says why and what to do, the same on both sides."""

    def __init__(self, code: Refusal, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text

    __reduce__ = reduce_error


class RefusedByPeerError(PeerRefusedError):
    """It is the other node that has refused this one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A node as it was last heard of. Numbers that are not known are 0."""

    id: int
    address: str = ""
    """As `normalize_address` returns it; empty if not known."""
    client: str = ""
    """The address for clients, as free text; empty if it does not say."""
    directory: int = 0
    incarnation: int = 0
    """0: it has said nothing itself; the address is from the log, or from a list."""
    nonce: int = 0
    """Drawn by its process at the start: tells two processes apart that began with copies of one directory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello:
    """The first thing that each of two nodes says to the other."""

    cluster: str
    cluster_id: str
    """Empty for a joiner that no member has let in yet, or that asks to be added once more."""
    to: int
    """The node that is meant; 0 if only its address is known."""
    node: Node


class NodeTable:
    """The nodes of this cluster, this one included.

    `address` is where other nodes reach this one; empty until `advertise` is called. `nonce`: a random number in
    [1, 2^64), new for each process. `admit(cluster_id)` makes durable that a member has let this node in; it is awaited
    before anything else is believed. `may_return(id)` tells whether a removed node may be, or become, a member of a
    group here that it has never left: then it is not refused. `is_joining()` tells whether this node was started as a
    joiner and no group has added it yet, whether it was let in or not. Not thread-safe.
    """

    def __init__(
        self,
        identity: Identity,
        *,
        nonce: int,
        admit: Callable[[str], Awaitable[None]],
        address: str = "",
        client: str = "",
        may_return: Callable[[int], bool] = lambda _: False,
        is_joining: Callable[[], bool] = lambda: False,
    ) -> None:
        _check_identity(identity, nonce, client)
        self.identity = identity
        self._me = Node(
            id=identity.node,
            address=normalize_address(address) if address else "",
            client=client,
            directory=identity.directory,
            incarnation=identity.incarnation,
            nonce=nonce,
        )
        self._admit = admit
        self._may_return = may_return
        self.is_joining = is_joining
        self._admission: asyncio.Future[None] | None = None
        self._nodes: dict[int, Node] = {}
        self._removed: set[int] = set()
        self._has_new_promises = False
        self._promises: dict[int, int] = {}
        self._replaced: set[str] = set()
        """The ids of clusters whose place this one has taken, by a restore, a recovery or a conversion."""
        self.stale_for = 0
        """The node that has refused this directory as an old copy, in this process or an earlier one; 0 if none."""
        self.callers = Callers()
        self._was_full = False
        self._watchers: list[Callable[[], None]] = []
        self._address_watchers: list[Callable[[int], None]] = []
        self._other_cluster_watchers: list[Callable[[Node], None]] = []
        self._joiner_watchers: list[Callable[[int, str], None]] = []

    # -- what is known

    @property
    def me(self) -> Node:
        """The entry of this node that others are given."""
        return self._me

    def get(self, id: int, even_removed: bool = False) -> Node | None:
        """Return what is known of node `id`; None if nothing, or, by default, if it has been removed."""
        if id == self._me.id:
            return self._me
        return None if id in self._removed and not even_removed else self._nodes.get(id)

    def is_removed(self, id: int) -> bool:
        """Tell whether `id` has been removed from the cluster."""
        return id in self._removed

    def is_refused(self, id: int) -> bool:
        """Tell whether `id` has been removed, and cannot be a member of any group here again."""
        return id in self._removed and not self._may_return(id)

    def promise(self, group: int) -> int:
        """Return the length that `set_promise` was given last for `group`; 0 if none."""
        return self._promises.get(group, 0)

    def __iter__(self) -> Iterator[Node]:
        """All other nodes of the cluster, without removed ones."""
        return (node for id, node in self._nodes.items() if id not in self._removed)

    def watch(self, changed: Callable[[], None]) -> None:
        """Have `changed()` called, from within the call that did it, after each change that `encode` would show."""
        self._watchers.append(changed)

    def watch_other_clusters(self, called: Callable[[Node], None]) -> None:
        """Call `called(node)` whenever a node is refused because it is of another cluster with the same name."""
        self._other_cluster_watchers.append(called)

    def watch_addresses(self, moved: Callable[[int], None]) -> None:
        """Have `moved(id)` called, from within the call that did it, when the address of node `id` has changed."""
        self._address_watchers.append(moved)

    def watch_joiners(self, asked: Callable[[int, str], None]) -> None:
        """Have `asked(id, address)` called when a joiner is refused only because it is no member yet, and when one that
        was let in asks again.
        """
        self._joiner_watchers.append(asked)

    # -- what this node is given

    def advertise(self, address: str) -> None:
        """Set where other nodes reach this one. Raises ValueError if nobody could reach it there."""
        self._me = replace(self._me, address=normalize_address(address))

    def hint(self, id: int, address: str) -> None:
        """Take note that the log, or a list of founding members, places node `id` at `address`.

        What the node says itself overrules this, now and later. An address that is none is left out, and logged if it
        is the first one: the log may hold whatever an older version let in.
        """
        known = self._nodes.get(id)
        if id == self._me.id or (known is not None and known.incarnation):
            return
        try:
            said = normalize_address(address)
        except ValueError as error:
            if known is None:
                logger.warning("node %d has no address that can be used: %s", id, error)
            said = ""
        self._put(Node(id=id, address=said or (known.address if known is not None else "")))

    def relocate(self, id: int, address: str) -> None:
        """Take the operator's word that node `id` is at `address` now, until it says something else itself.

        For nodes that have all moved at once, so that none can tell the others. Raises ValueError for an address that
        is none.
        """
        said = normalize_address(address)
        if id != self._me.id:
            self._put(replace(self._nodes.get(id, Node(id=id)), address=said))

    def add(self, id: int) -> None:
        """Take note that `id` is a member, even if it was removed before."""
        was_removed = id in self._removed
        self._removed.discard(id)
        if id != self._me.id and id not in self._nodes:
            self._put(Node(id=id))
        elif was_removed:
            self._tell()

    def remove(self, id: int) -> None:
        """Take note that `id` has left all groups that it had in common with this node."""
        if id != self._me.id and id not in self._removed:
            self._removed.add(id)
            self._nodes.setdefault(id, Node(id=id))
            self._tell()

    def set_promise(self, group: int, length: int) -> None:
        """Keep for the next start how long this node's promises in `group` last (`replica.leading.promises`)."""
        self._has_new_promises = True
        self._promises[group] = length
        if not length:
            del self._promises[group]

    def take_new_promises(self) -> bool:
        """Return True if `set_promise` was called since the last call of this; the caller writes them."""
        has_new, self._has_new_promises = self._has_new_promises, False
        return has_new

    def note_replaced(self, cluster_id: str) -> None:
        """Take note that this cluster takes the place of the one with that id: nobody is to found that again."""
        self._replaced.add(cluster_id)
        self._tell()

    def mark_stale(self, accuser: int) -> None:
        """Keep that `accuser` refuses this directory as an old copy; 0: nobody does.

        Later processes then say the incarnation of this one: by restarts a copy would overtake the real directory.
        """
        if accuser != self.stale_for:
            self.stale_for = accuser
            self._tell()

    def merge(self, nodes: Iterable[Node]) -> None:
        """Learn what another node knows. Newer incarnations win; what contradicts a known directory is left out."""
        for node in nodes:
            known = self._nodes.get(node.id)
            if node.id != self._me.id and _is_news(node, known) and (heard := _normalized(node)) is not None:
                self._put(heard)

    # -- meeting another node

    def hello(self, to: int) -> Hello:
        """Return what this node says to node `to`; 0 if only its address is known."""
        cluster_id = "" if not to and self.is_joining() else self.identity.cluster_id
        return Hello(cluster=self.identity.cluster, cluster_id=cluster_id, to=to, node=self._me)

    async def judge(self, hello: Hello) -> Node:
        """Return the node that says `hello`, to be learnt when it has not refused this one. Raises PeerRefusedError if
        the two must not speak.

        A joiner is let in by the first member that means it: `admit` has finished when this returns. If it fails, its
        exception goes to the loop's exception handler, and the next member may let this node in.
        """
        if not self.identity.cluster_id and hello.cluster == self.identity.cluster:
            self.callers.note(hello.node.id, hello.node.address, has_data=bool(hello.cluster_id))
        self._judge_cluster(hello)
        self._judge_node(hello)
        if not self.identity.cluster_id:
            await self.enter(hello.cluster_id, self._admit)
            self._judge_cluster(hello)  # another member may have been quicker
            self._judge_node(hello)
        heard = _normalized(hello.node)
        if heard is None or not heard.address:
            text = f"expected node {hello.node.id} to say where it listens, got {hello.node.address[:60]!a}"
            raise PeerRefusedError(Refusal.MALFORMED, text)
        if heard.id not in self._nodes and len(self._nodes) >= MAX_NODES and not self._removed:
            text = f"node {self._me.id} knows {MAX_NODES} nodes, the most it can: node {heard.id} is not admitted"
            raise PeerRefusedError(Refusal.BUSY, text)
        return heard

    def learn(self, node: Node) -> None:
        """Remember a node that was judged, and has judged this one. Raises PeerRefusedError if another process with its
        id was quicker.
        """
        known = self._nodes.get(node.id)
        if known is not None:
            _judge_history(known, node)
        if node.id in self._removed:
            self.add(node.id)
        self._put(node)

    def _judge_cluster(self, hello: Hello) -> None:
        """Raise PeerRefusedError unless both nodes are of one cluster, or one of them may join the other's."""
        mine, me, other = self.identity, self._me.id, hello.node.id
        low, high = sorted((me, other))
        if hello.cluster != mine.cluster:
            names = sorted(((me, mine.cluster), (other, hello.cluster)))
            places = " and ".join(f"node {id} is of cluster {name!a}" for id, name in names)
            text = f"{places}: correct the name of the cluster, or the address that led there"
            if hello.cluster_id and not hello.to and not mine.cluster_id:
                # The caller would take OTHER_NAME for the answer of a second cluster, and stop serving.
                raise PeerRefusedError(Refusal.NO_MEMBER, text)
            raise PeerRefusedError(Refusal.OTHER_NAME, text)
        if not hello.cluster_id and not mine.cluster_id and me != other:
            if self._admission is not None:
                raise PeerRefusedError(Refusal.BUSY, f"node {me} is being admitted to a cluster")
            text = f"{self._me.address} is no member either: nodes {low} and {high} both wait to be admitted by one"
            raise PeerRefusedError(Refusal.WAITING, text)
        if hello.cluster_id and mine.cluster_id and hello.cluster_id != mine.cluster_id:
            both = f"nodes {low} and {high} are of two clusters that are both named {mine.cluster!a}"
            if self._is_founded_again(hello):
                raise PeerRefusedError(
                    Refusal.OTHER_DIRECTORY,
                    f"{both}: that of node {me} was restored, recovered or converted, and node {other} has an emptied "
                    "directory or one from before; start it with its directory of the new cluster, or add it under a "
                    "new id",
                )
            for watcher in self._other_cluster_watchers:
                watcher(hello.node)
            raise PeerRefusedError(
                Refusal.OTHER_CLUSTER,
                f"{both}: compare the lists of initial members they were started with; if one of the two was meant to "
                "join, empty its directory and start it as a joiner; after a restore or recovery, stop the old one",
            )

    def _is_founded_again(self, hello: Hello) -> bool:
        """Tell whether a node of another cluster has the id that an empty directory gets from the founders of this one.

        A directory that 1069777 has restored does not say what it replaces. Then the node must be known with another
        directory: a founder that was once started with a wrong list must not stop those with the right one.
        """
        known = self._nodes.get(hello.node.id)
        directory = 0 if known is None else known.directory
        if directory == hello.node.directory:
            return False
        if hello.cluster_id in self._replaced:
            return True
        addresses = {node.id: node.address for node in (self._me, *self._nodes.values()) if node.address}
        return bool(directory) and hello.cluster_id == cluster_id(hello.cluster, addresses)

    def _judge_node(self, hello: Hello) -> None:
        """Raise PeerRefusedError unless it is the node that it says, and means this one."""
        me, other = self._me, hello.node
        if other.id == me.id and other.nonce != me.nonce:
            places = " and ".join(sorted((ascii(other.address), ascii(me.address))))
            text = f"two processes say that they are node {me.id}, at {places}: give one of them an id of its own"
            raise PeerRefusedError(Refusal.SAME_ID, text)
        # All replicas that a removed one knows may have been replaced since. Then only their successors can tell it.
        if me.id == drawn_id(me.directory) and self.is_refused(other.id):
            raise removed(other.id)
        if other.id == me.id or hello.to not in (0, me.id):
            wanted = f"for node {hello.to}" if hello.to else "for a member"
            text = f"node {other.id} looked {wanted} at {me.address}, where node {me.id} listens: correct its address"
            if hello.to and me.id == drawn_id(me.directory) and other.id == me.id:
                text = f"node {hello.to} had the address of this replica, {me.address}, and is still a member"
            elif hello.to and me.id == drawn_id(me.directory):
                text += ", unless this is the replica that replaces it"
            raise PeerRefusedError(Refusal.WRONG_NODE, text)
        if not hello.to and not self.identity.cluster_id:
            text = f"node {other.id} looked for a member at {me.address}, where node {me.id} waits to be admitted"
            raise PeerRefusedError(Refusal.NO_MEMBER, text)
        if self.is_refused(other.id):
            raise removed(other.id)
        known = self._nodes.get(other.id)
        if known is None and not hello.cluster_id:
            self._tell_of_joiner(other)
            way = "the members add it if they have a quorum" if self._joiner_watchers else "add it at a member"
            text = f"node {other.id} is no member of cluster {hello.cluster!a} yet: {way}"
            raise PeerRefusedError(Refusal.NO_MEMBER, text)
        if known is not None:
            _judge_history(known, other)
            if known.incarnation and not hello.cluster_id:
                self._tell_of_joiner(other)

    def _tell_of_joiner(self, node: Node) -> None:
        if (joiner := _normalized(node)) is not None and joiner.address:
            for asked in self._joiner_watchers:
                asked(joiner.id, joiner.address)

    async def enter(self, cluster_id: str, admit: Callable[[str], Awaitable[None]]) -> None:
        """Become a node of the cluster, which `admit` makes durable, unless this node is entering another one already.
        Nobody who waits for it can cancel it half-way. Raises PeerRefusedError.
        """
        if self._admission is None:
            self._admission = asyncio.ensure_future(self._become(cluster_id, admit))
        await outlive(self._admission)

    async def _become(self, cluster_id: str, admit: Callable[[str], Awaitable[None]]) -> None:
        try:
            await admit(cluster_id)
            self.identity = replace(self.identity, cluster_id=cluster_id)
            logger.info("admitted to cluster %s", ascii(self.identity.cluster))
        except PeerRefusedError:
            raise
        except Exception as error:
            asyncio.get_running_loop().call_exception_handler(
                {"message": "the host could not take note that a member has admitted it", "exception": error}
            )
            text = f"node {self._me.id} could not take note that it was admitted: see its log"
            raise PeerRefusedError(Refusal.BUSY, text) from None
        finally:
            self._admission = None

    # -- what survives

    def encode(self) -> str:
        """Return all that must survive a restart, as JSON text."""
        nodes = [[n.id, n.address, n.client, n.directory, n.incarnation, n.nonce] for n in self._nodes.values()]
        stale = [self.stale_for, self._me.incarnation] if self.stale_for else []
        optional = {"promises": sorted(self._promises.items()), "replaced": sorted(self._replaced), "stale": stale}
        more = {key: value for key, value in optional.items() if value}
        return json.dumps({"format": _FORMAT, "nodes": nodes, "removed": sorted(self._removed), **more})

    def decode(self, text: str) -> None:
        """Take back what `encode` returned; an empty text holds nothing. Raises ValueError if it is no such text."""
        if not text:
            return
        try:
            kept = json.loads(text)
            if kept["format"] != _FORMAT:
                raise ValueError(f"expected format {_FORMAT}, got {kept['format']!a}: written by a later release")
            nodes = [_decoded(*row) for row in kept["nodes"]]
            removed = {_number(id, 1, MAX_ID) for id in kept["removed"]}
            promises = {_number(key, 1, MAX_ID): _number(n, 1, _MAX_NUMBER) for key, n in kept.get("promises", ())}
            replaced = set(map(str, kept.get("replaced", ())))
            accuser, start = kept.get("stale", (0, self._me.incarnation))
            accuser, start = _number(accuser, 0, MAX_ID), _number(start, 1, _MAX_NUMBER)
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"expected a table of nodes, got {text[:60]!a}") from error
        self._nodes = {node.id: node for node in nodes if node.id != self._me.id}
        self._removed = removed - {self._me.id}
        self._promises = promises
        self._replaced = replaced
        self.stale_for, self._me = accuser, replace(self._me, incarnation=start)

    def _put(self, node: Node) -> bool:
        """Remember `node`; False if there is no space for it."""
        known = self._nodes.get(node.id)
        if known == node:
            return True
        if known is None and len(self._nodes) >= MAX_NODES and not self._forget_a_removed_node():
            if not self._was_full:
                self._was_full = True
                logger.warning("%d nodes are known, the most there can be: node %d is left out", MAX_NODES, node.id)
            return False
        self._nodes[node.id] = node
        self._tell()
        if node.address != (known.address if known is not None else ""):
            for moved in self._address_watchers:
                moved(node.id)
        return True

    def _forget_a_removed_node(self) -> bool:
        if not self._removed:
            return False
        oldest = min(self._removed)
        self._removed.discard(oldest)
        self._nodes.pop(oldest, None)
        return True

    def _tell(self) -> None:
        for changed in self._watchers:
            changed()


def table_replacing(cluster: str, founders: Mapping[int, str]) -> str:
    """Return the first table of a cluster that begins with a state, in place of the empty one of these `founders`."""
    return json.dumps({"format": _FORMAT, "nodes": [], "removed": [], "replaced": [cluster_id(cluster, founders)]})


def _check_identity(identity: Identity, nonce: int, client: str) -> None:
    if not 1 <= identity.node <= MAX_ID:
        raise ValueError(f"expected a node's id in [1, 2^63), got {identity.node}")
    for name, number in (("directory", identity.directory), ("incarnation", identity.incarnation), ("nonce", nonce)):
        if not 1 <= number <= _MAX_NUMBER:
            raise ValueError(f"expected the {name} in [1, 2^64), got {number}")
    if len(identity.cluster.encode()) > MAX_NAME_BYTES:
        raise ValueError(f"expected a cluster's name of at most {MAX_NAME_BYTES} bytes, got {identity.cluster[:60]!r}…")
    if len(client.encode()) > MAX_ADDRESS_BYTES:
        raise ValueError(f"expected an address for clients of at most {MAX_ADDRESS_BYTES} bytes, got {client[:60]!r}…")


def removed(id: int) -> PeerRefusedError:
    """Return the answer to a removed node."""
    text = (
        f"node {id} has been removed from the cluster: to come back it needs an empty directory and a new id; if it is "
        "still in other groups, keep its directory, and add it to one that it has never left"
    )
    return PeerRefusedError(Refusal.REMOVED, text)


def _judge_history(known: Node, other: Node) -> None:
    """Raise PeerRefusedError unless `other` may be the same node, later."""
    if known.directory not in (0, other.directory):
        raise PeerRefusedError(
            Refusal.OTHER_DIRECTORY,
            f"node {other.id} comes with another data directory than before, an emptied or a second directory under a "
            "used id: remove the node and add it under a new id, or start it with the directory that it had; if the "
            "whole cluster was bootstrapped again, empty the directories of all its nodes",
        )
    if other.incarnation < known.incarnation:
        raise PeerRefusedError(
            Refusal.STALE,
            f"node {other.id} is known from start {known.incarnation} of its directory, and this is start "
            f"{other.incarnation}: an older process, or an old copy of the directory; stop it",
        )
    if other.incarnation == known.incarnation and other.nonce != known.nonce:
        raise PeerRefusedError(
            Refusal.STALE,
            f"two processes run as node {other.id}, each with a copy of one directory: stop the one with the copy",
        )


def _is_news(node: Node, known: Node | None) -> bool:
    if known is None:
        return True
    if known.directory and node.directory != known.directory:
        return False
    return node.incarnation > known.incarnation or (not known.incarnation and not known.address)


def _normalized(node: Node) -> Node | None:
    """Return `node` with its address in its one spelling; None if it has an address that is none."""
    if not node.address:
        return node
    try:
        return replace(node, address=normalize_address(node.address))
    except ValueError:
        return None


def _decoded(id: object, address: object, client: object, *numbers: object) -> Node:
    if not isinstance(address, str) or not isinstance(client, str):
        raise TypeError
    directory, incarnation, nonce = (_number(number, 0, _MAX_NUMBER) for number in numbers)
    return Node(
        id=_number(id, 1, MAX_ID),
        address=address,
        client=client,
        directory=directory,
        incarnation=incarnation,
        nonce=nonce,
    )


def _number(value: object, low: int, high: int) -> int:
    if not isinstance(value, int) or not low <= value <= high:
        raise ValueError(f"expected a number in [{low}, {high}], got {ascii(value)[:60]}")
    return value
