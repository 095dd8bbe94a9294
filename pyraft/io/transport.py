"""Transport: connects one node to its peers, by the rules of docs/transport.md."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from typing import Final, Self

from pyraft import (
    NO_LIMIT,
    DrivenNode,
    ForwardedProposalDroppedError,
    MisuseError,
    NodeFailedError,
    PeerNotFoundError,
    Ready,
    SnapshotStatus,
    StepError,
)
from pyraft.aio import Node, NodeStoppedError
from pyraft.host.base import forks
from pyraft.host.base.arguments import check_by_id, check_id, check_is_number, check_type
from pyraft.host.identity import MAX_ID
from pyraft.host.net.fit import misfit
from pyraft.host.net.limits import Limits
from pyraft.host.net.resolver import split_address
from pyraft.host.net.secret import tls_of_node
from pyraft.host.net.tls import TlsFiles, check_tls
from pyraft.io.hello import Hello
from pyraft.io.network import Network
from pyraft.io.nodes import AnyNode, has_failed, raw_of, storage_of, uses_leases
from pyraft.io.storage import SqliteStorage
from raftpb import Message, MessageType

_LIMITS: Final = Limits(snapshot_bytes=2**30)
_GROUP_BYTES: Final = 255
_LOCAL: Final = (
    MessageType.MsgStorageAppend,
    MessageType.MsgStorageAppendResp,
    MessageType.MsgStorageApply,
    MessageType.MsgStorageApplyResp,
)


class _NoAsyncioError(MisuseError, RuntimeError):
    """Also a RuntimeError, which is what asyncio raises without a loop."""


class Transport:
    """Carries the messages of `node` over TCP. It steps the node with those that arrive, and reports unreachable peers
    and the outcome of snapshots to it. Use it with `async with`, in the event loop that calls the node.

    `group` names the Raft group; nodes of other groups are refused. `peers` has addresses, `host:port`, by id. `listen`
    is this node's own entry in `peers` unless it is given. A node without an entry is answered over the connection that
    it has opened. `tls` is `TlsFiles` or a `Secret` of `pyraft.host`; with it, a peer must prove its id. `limits` is a
    `pyraft.host.Limits`; the default takes snapshots of up to 1 GiB, because they are held in memory. Limits on the
    rate and the number of snapshots do not apply here. An entry may be as large as a snapshot; while the transport
    runs, the node refuses a proposal that is too large for a peer.

    Problems with peers are logged to `pyraft.io`. Raises TypeError and ValueError for wrong arguments, and OSError if
    the files of `tls` cannot be used.
    """

    def __init__(
        self,
        node: AnyNode,
        *,
        group: str,
        peers: Mapping[int, str] | None = None,
        listen: str | None = None,
        tls: TlsFiles | None = None,
        limits: Limits = _LIMITS,
    ) -> None:
        self._raw = raw_of(node)
        self._id: int = self._raw.basic_status().id
        self._node = node.node if isinstance(node, DrivenNode) else node
        self._is_driven = isinstance(node, DrivenNode)
        check_type("group", group, str)
        if not 0 < len(group.encode()) <= _GROUP_BYTES:
            raise ValueError(f"group is {group!r:.60}; expected a name of 1 to {_GROUP_BYTES} bytes")
        check_type("limits", limits, Limits)
        check_tls(tls)
        peers = {} if peers is None else peers
        check_by_id("peers", peers)
        self._addresses: dict[int, str] = {}
        self._network = Network(
            self._id,
            group,
            self._addresses,
            tls=None if tls is None else tls_of_node(tls, self._id),
            limits=limits,
            deliver=self._step,
            report=self._report,
            meet=self._meet,
        )
        self._max_entry_size = self._raw._max_entry_size
        self._hellos: dict[int, Hello] = {}
        """The last of each peer. It is kept while the peer is away, which will return with the same limits."""
        for id, address in peers.items():
            self.add_peer(id, address)
        listen = peers.get(self._id) if listen is None else listen
        if listen is None:
            raise ValueError(f"node {self._id} has no address; give listen=, or an entry for it in peers")
        split_address(listen)
        self.address = listen
        """Where it listens; after the start, with the port that the system has chosen for port 0."""
        self._woken = asyncio.Event()
        self._is_started = self._is_closed = False
        forks.own(self)

    async def start(self) -> None:
        """Listen. Raises OSError if the address cannot be used, MisuseError for a second start and outside asyncio."""
        if self._is_started or self._is_closed:
            raise MisuseError("this Transport was started or closed before; make a new one")
        _check_asyncio()
        self.address = await self._network.start(self.address)
        self._limit_entries()
        self._is_started = True

    async def close(self) -> None:
        """Close the port and all connections, drop what is queued, and end `readies`. May be repeated."""
        if not forks.is_inherited(self):
            self._is_closed = True
            self.wake()
            await self._network.close()
            self._raw._max_entry_size = self._max_entry_size

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    # -- peers and messages

    def add_peer(self, id: int, address: str) -> None:
        """Set or change the address of node `id`. It is dialed when there is a message for it."""
        _check_peer(id)
        split_address(address)
        if self._addresses.get(id, address) != address:
            self._network.hang_up(id)
        self._addresses[id] = address

    def remove_peer(self, id: int) -> None:
        """Forget the address of node `id`, if there is one, and hang up. This does not revoke its certificate."""
        _check_peer(id)
        self._addresses.pop(id, None)
        if self._hellos.pop(id, None) is not None and not self._is_closed:
            self._limit_entries()
        self._network.hang_up(id)

    def send(self, messages: Iterable[Message]) -> None:
        """Queue `messages`, and return at once. What cannot be sent is dropped and reported to the node.

        Raises MisuseError, and sends none of them, if the transport is not running, if a message is for this node or
        its storage threads, or if it confirms a vote or entries that the node's SqliteStorage has not saved.
        """
        self._check_running()
        if not isinstance(messages, Iterable):
            raise TypeError(f"messages is {messages!r:.60}; expected a list, such as ready.messages")
        messages = list(messages)
        for m in messages:
            check_type("a message", m, Message)
            if m.type in _LOCAL or m.to == self._id or not 0 < m.to <= MAX_ID:
                raise MisuseError(f"{m.type.name} to {m.to} stays in this process; see docs/ready.md")
            if self._is_unsaved(m):
                raise MisuseError(f"{m.type.name} confirms what is not on the disk; call save(ready) before send()")
        for m in messages:
            if _would_be_ignored(m):
                text = f"node {m.to} waits for a snapshot that lists it; make one after each membership change"
                self._network.log.warn(m.to, text)
                self._report(m, False)
            else:
                self._network.send(m)

    def _is_unsaved(self, m: Message) -> bool:
        is_vote = m.type is MessageType.MsgVoteResp
        if m.reject or not (is_vote or (m.type is MessageType.MsgAppResp and m.index)):
            return False
        storage = storage_of(self._raw)
        if not isinstance(storage, SqliteStorage):
            return False
        saved, _ = storage.initial_state()
        if saved.term != m.term:
            return saved.term < m.term
        return saved.vote != m.to if is_vote else storage.last_index() < m.index

    # -- the loop

    def wake(self) -> None:
        """End `wait`, and make `readies` look at the node. Call it after you have called a RawNode, as to propose."""
        self._woken.set()

    async def wait(self, timeout: float | None = None) -> None:
        """Wait until a message, a report or `wake` may have given the node work, for at most `timeout` seconds."""
        self._check_running()
        await asyncio.sleep(0)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._woken.wait()
        self._woken.clear()

    async def readies(self, tick_seconds: float = 0.1) -> AsyncIterator[Ready]:
        """Tick the node every `tick_seconds`, and yield its Readys until the transport is closed. Time that the body of
        your loop takes counts as one tick at most.

        Raises MisuseError for a node of a ReadyLoop, and with lease-based reads, which need an exact clock: tick such a
        node yourself, and use `wait`.
        """
        check_is_number("tick_seconds", tick_seconds)
        if not 0 < tick_seconds < math.inf:
            raise ValueError(f"tick_seconds is {tick_seconds}; expected more than 0")
        if self._is_driven or uses_leases(self._raw):
            raise MisuseError("readies() is not for a ReadyLoop or lease-based reads; tick the node, and use wait()")
        self._check_running()
        node, now = self._node, asyncio.get_running_loop().time
        due = now() + tick_seconds
        while not self._is_closed:
            if now() >= due:
                due = now() + tick_seconds
                node.tick()
            if isinstance(node, Node):
                try:
                    async with asyncio.timeout_at(due):
                        ready = await node.ready()
                except TimeoutError:
                    continue
                yield ready
            elif node.has_ready():
                yield node.ready()
                await asyncio.sleep(0)
            else:
                await self.wait(due - now())

    def _check_running(self) -> None:
        if forks.is_inherited(self):
            raise MisuseError(f"this Transport cannot be used: {forks.INHERITED}")
        if self._is_closed or not self._is_started:
            raise MisuseError("this Transport is not running; use it inside `async with`, or after start()")

    # -- what the network calls

    def _meet(self, peer: Hello) -> None:
        self._hellos[peer.id] = peer
        self._limit_entries()

    def _narrowest(self) -> Hello:
        """Return the peer that takes the least. Until one is known, peers are taken to have this node's limits."""
        return min(self._hellos.values(), key=lambda peer: peer.entry_bytes, default=self._network.me)

    def _limit_entries(self) -> None:
        """Make the node refuse a proposal that could not reach a peer."""
        peer = self._narrowest()
        most = min(self._max_entry_size, peer.entry_bytes)
        if most == self._raw._max_entry_size:
            return
        self._raw._max_entry_size = most
        if self._max_entry_size == NO_LIMIT:
            return  # nobody has asked for a certain size
        if problem := misfit("Config.max_entry_size", self._max_entry_size, most, f"Limits on node {peer.id}"):
            self._network.log.warn(peer.id, f"{problem}; longer proposals are refused")

    def _refuses_proposal(self, m: Message) -> bool:
        """The node believes a forwarded proposal, but the follower may not know the limits of all peers."""
        peer = self._narrowest()
        size = max((len(entry.data) for entry in m.entries), default=0)
        problem = misfit("its size", size, peer.entry_bytes, f"Limits on node {peer.id}")
        if problem:
            self._network.log.warn(m.from_, f"a proposal of node {m.from_} was dropped: {problem}")
        return problem is not None

    async def _step(self, m: Message) -> None:
        if m.type is MessageType.MsgProp and self._refuses_proposal(m):
            return
        try:
            if isinstance(self._node, Node):
                await self._node.step(m)
            else:
                self._node.step(m)
        except (ForwardedProposalDroppedError, PeerNotFoundError, NodeStoppedError):
            pass  # usual during elections, membership changes and a shutdown
        except StepError as error:
            self._network.log.warn(0, f"a message was refused: {error}")
        except Exception:
            if not has_failed(self._raw):  # else the loop's next call of the node raises NodeFailedError
                raise
        self.wake()

    def _report(self, m: Message, is_sent: bool) -> None:
        if is_sent and m.snapshot is None:
            return
        with suppress(NodeFailedError, NodeStoppedError):
            if not is_sent:
                self._node.report_unreachable(m.to)
            if m.snapshot is not None:
                outcome = SnapshotStatus.SnapshotFinish if is_sent else SnapshotStatus.SnapshotFailure
                self._node.report_snapshot(m.to, outcome)
        self.wake()


def _would_be_ignored(m: Message) -> bool:
    """A new member ignores a snapshot that does not list it. Sending it would only delay the one that does."""
    if m.snapshot is None:
        return False
    state = m.snapshot.metadata.conf_state
    members = (*state.voters, *state.learners, *state.voters_outgoing)
    return bool(members) and m.to not in members


def _check_asyncio() -> None:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        raise _NoAsyncioError(
            "Transport runs only in an asyncio event loop; with trio or another library, write a transport as "
            "docs/transport.md describes"
        ) from None


def _check_peer(id: int) -> None:
    check_id("id", id)
    if not 0 < id <= MAX_ID:
        raise ValueError(f"id is {id}; expected a number from 1 to 2^63 - 1")
