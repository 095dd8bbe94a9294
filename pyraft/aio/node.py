"""Node: a RawNode that the tasks of one event loop share.

No task of its own runs here. A call changes the node at once, and then wakes whoever was waiting for that change: a
proposal for a leader, `ready` for something to hand out. So no tick is ever missed and no queue lies between a caller
and the node; what has to wait, waits in its caller.

Source: etcd node.go.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, ParamSpec, TypeVar, final

from pyraft import (
    NO_LIMIT,
    CampaignRefusal,
    Config,
    DropReason,
    MisuseError,
    NodeFailedError,
    NodeLike,
    Peer,
    ProposalDroppedError,
    RaftError,
    RawNode,
    ReadDroppedError,
    Ready,
    SnapshotStatus,
    Status,
    TransferRefusal,
)
from raftpb import AnyConfChange, ConfState, Message

P = ParamSpec("P")
T = TypeVar("T")

FINAL: Final = frozenset({DropReason.TOO_LARGE, DropReason.FORWARDING_DISABLED})
"""Reasons that no waiting on this node changes."""


class NodeStoppedError(RaftError):
    """The node was stopped before the call, or while it waited. Who acts: nobody; the calling task may end."""

    def __init__(self) -> None:
        super().__init__("this node was stopped; restart_node(config) goes on from what its Storage holds")

    def __reduce__(self) -> tuple[type, tuple[()]]:
        return (type(self), ())


def start_node(config: Config, peers: Sequence[Peer]) -> Node:
    """Found a cluster of `peers`: once, with the same list on each of them (etcd StartNode).

    Raises MisuseError if there are no peers or the Storage is not empty, and whatever `RawNode` raises.
    """
    node = RawNode(config)
    if not peers:
        raise MisuseError(
            "start_node() founds a cluster and needs its peers; use join_node() to join one that runs, "
            "restart_node() to go on from what the Storage holds"
        )
    if not _is_new(node):
        raise MisuseError("start_node() founds a cluster, but this Storage is in use already; use restart_node()")
    node.bootstrap(peers)
    return Node(config, node)


def restart_node(config: Config) -> Node:
    """Go on from what the Storage holds; the members are in its snapshot and its log (etcd RestartNode). The
    node does not hand out that snapshot: restore it first, unless a durable state machine has applied its index.

    Raises MisuseError if the Storage is empty, and whatever `RawNode` raises.
    """
    node = RawNode(config)
    if _is_new(node):
        raise MisuseError(
            "restart_node() found an empty Storage; use start_node() to found a cluster, join_node() to join one that "
            "runs. A node that has lost its disk joins under a new id: under the old one it could vote twice"
        )
    return Node(config, node)


def join_node(config: Config) -> Node:
    """Start a new member of a cluster that runs: it knows nobody, and learns all from the leader that adds it (etcd
    RestartNode on an empty Storage).

    Raises MisuseError if the Storage is not empty, and whatever `RawNode` raises.
    """
    node = RawNode(config)
    if not _is_new(node):
        raise MisuseError("join_node() needs an empty Storage, but this one is in use already; use restart_node()")
    return Node(config, node)


def _without_bool(number: int) -> int:
    """The compiled core takes a bool for a number and the interpreted one refuses it. A Node takes it in both."""
    return int(number) if isinstance(number, bool) else number


def _is_new(node: RawNode) -> bool:
    status = node.basic_status()
    return status.last_index == 0 and status.term == 0


@final
class _Queue:
    """Calls that wait until the node can take them, first come, first served."""

    def __init__(self) -> None:
        self._calls: dict[asyncio.Future[Exception | None], Callable[[], None]] = {}

    def add(self, call: Callable[[], None]) -> asyncio.Future[Exception | None]:
        """Put `call` at the end. The future is done when the call was made, with the error that it raised."""
        done: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self._calls[done] = call
        return done

    def withdraw(self, done: asyncio.Future[Exception | None]) -> bool:
        """Forget a call that nobody waits for any more; False if it was made already."""
        return self._calls.pop(done, None) is not None

    def resume(self) -> None:
        """Make the calls that can be made, in order."""
        while self._calls:
            done, call = next(iter(self._calls.items()))
            error = None if done.cancelled() else _error_of(call)
            if _passes(error):
                return
            self._tell(done, error)

    def end(self, make_error: Callable[[], Exception]) -> None:
        """Let every call fail."""
        for done in list(self._calls):
            self._tell(done, make_error())

    def _tell(self, done: asyncio.Future[Exception | None], error: Exception | None) -> None:
        del self._calls[done]
        if not done.cancelled():
            done.set_result(error)


def _error_of(call: Callable[[], None]) -> Exception | None:
    try:
        call()
    except Exception as error:
        return error
    return None


def _passes(error: Exception | None) -> bool:
    """True if the same call may be taken later."""
    if isinstance(error, ProposalDroppedError):
        return error.reason not in FINAL
    return isinstance(error, ReadDroppedError)


@final
class Node:
    """A node of a Raft group for asyncio; `start_node`, `restart_node` and `join_node` make one.

    Any task of the event loop may call anything; one task takes the Readys. A call from another thread goes through
    `loop.call_soon_threadsafe` or `asyncio.run_coroutine_threadsafe`.

    After `stop` every call but `status` raises NodeStoppedError. An error of the Storage, and InvariantError, stop the
    node for good: the call that met it raises it, every other but these two raises NodeFailedError.
    """

    def __init__(self, config: Config, node: NodeLike | None = None) -> None:
        """Wrap `node`: a new `RawNode(config)`, or what stands in for one, such as a recording node."""
        self._node: NodeLike = RawNode(config) if node is None else node
        self._id = config.id
        self._logger = config.logger
        self._is_async = config.async_storage_writes
        self._max_entry_size = config.max_entry_size or NO_LIMIT
        self._proposals = _Queue()
        self._reads = _Queue()
        self._has_news = asyncio.Event()
        """There may be a Ready to take, or a reason why there will be none."""
        self._is_taking = False
        """A task is in `ready`."""
        self._awaits_advance = False
        self._patience = config.election_tick
        """Ticks that `ready` waits for `advance` before a warning is logged."""
        self._overdue = 0
        """Ticks for which a task has waited in `ready` for `advance`."""
        self._was_removed = False
        self._is_stopped = False

    # -- requests

    async def propose(self, data: bytes | bytearray | memoryview) -> None:
        """Ask for `data` to be appended to the log, as soon as the node can take it: this waits while there is no
        leader, during a leadership transfer, while `Config.max_uncommitted_entries_size` is reached, and on a node that
        was removed. Success says that it is on its way, not that it will be committed.

        Limit the time with `asyncio.timeout`. A call that is cancelled may have been proposed just before.
        Raises ProposalDroppedError if waiting cannot help: the data is too large, or another node leads and
        `Config.disable_proposal_forwarding` is set. TypeError if `data` is not bytes-like.
        """
        kept = data if isinstance(data, bytes) else bytes(memoryview(data))
        if len(kept) > self._max_entry_size:
            raise ProposalDroppedError(DropReason.TOO_LARGE)  # at once, also while others wait
        await self._wait_in(self._proposals, lambda: self._propose(lambda: self._node.propose(kept)))

    async def propose_conf_change(self, change: AnyConfChange | None) -> None:
        """Ask for a membership change, and wait as `propose` does; None, or a V2 change without steps, leaves a joint
        configuration. One that the leader refuses is named in `Ready.refused_conf_changes` there.

        Raises as `propose`, ConfChangeError and TypeError as `RawNode.propose_conf_change`.
        """
        await self._wait_in(self._proposals, lambda: self._propose(lambda: self._node.propose_conf_change(change)))

    def _propose(self, propose: Callable[[], None]) -> None:
        if self._was_removed and not self._node.basic_status().is_member:
            raise ProposalDroppedError(DropReason.NOT_MEMBER)
        propose()

    async def read_index(self, context: bytes) -> None:
        """Ask which index must be applied before a linearizable read may be served; `Ready.read_states` brings the
        answer under `context`, which must be another one for each call. Waits while there is no leader or
        `Config.max_pending_reads` is reached.

        An answer may be lost, so limit the time until it arrives, too, and ask again under a new context.
        Raises TypeError if `context` is not bytes, ValueError if it does not have 1 to 256 of them.
        """
        await self._wait_in(self._reads, lambda: self._node.read_index(context))

    async def _wait_in(self, queue: _Queue, call: Callable[[], None]) -> None:
        await self._let_others_run()
        done = queue.add(call)
        self._wake()
        try:
            error = await done
        finally:
            if queue.withdraw(done):
                self._wake()  # the next one may be smaller
        if error is not None:
            raise error

    async def step(self, message: Message) -> None:
        """Take a message from the network. Never waits for a leader, so one task may bring all messages of a peer.

        Raises StepError, and nothing has changed, if the node refuses the message, or if it forwards a proposal that
        cannot be taken now: count it and go on.
        """
        await self._let_others_run()
        self._call(self._node.step, message)

    # -- the Ready loop

    async def ready(self) -> Ready:
        """Wait until there is something to do, and hand it out; `pyraft.core.ready` says what to do with it. The next
        one comes only after `advance` (at once if writes are asynchronous), and holds all that has come together by
        then.

        A call that is cancelled has taken nothing. Raises MisuseError if another task waits here.
        """
        if self._is_taking:
            raise MisuseError("another task waits in ready(); let one task take them all, in order")
        self._is_taking = True
        try:
            await self._let_others_run()
            while not self._node.has_ready() or self._awaits_advance:
                self._has_news.clear()
                await self._has_news.wait()
                self._check_running()
            return self._call(self._take_ready)
        finally:
            self._is_taking = False

    def _take_ready(self) -> Ready:
        made = self._node.ready()
        self._awaits_advance = not self._is_async
        return made

    def advance(self) -> None:
        """Acknowledge the last Ready: all of it was persisted, sent, applied.

        Raises MisuseError if no Ready is waiting for it, or writes are asynchronous.
        """
        self._call(self._advance)

    def _advance(self) -> None:
        self._node.advance()
        self._awaits_advance = False
        self._overdue = 0

    def step_storage(self, message: Message) -> None:
        """Take what a storage thread answered, with asynchronous writes; see `RawNode.step_storage`."""
        self._call(self._node.step_storage, message)

    def apply_conf_change(self, change: AnyConfChange | None) -> ConfState:
        """Act on a membership change when its committed entry is applied; return the configuration that belongs to the
        entry's index. An application that rejects the change does not call this.

        Raises ConfChangeError, and nothing has changed, if the change is impossible: skip the entry.
        """
        return self._call(self._apply_conf_change, change)

    def _apply_conf_change(self, change: AnyConfChange | None) -> ConfState:
        was_member = self._node.basic_status().is_member
        conf_state = self._node.apply_conf_change(change)
        if was_member and not self._node.basic_status().is_member:
            self._was_removed = True
            self._logger.warning("%x: removed from its group; what is proposed here waits from now on", self._id)
        return conf_state

    # -- time, roles, and news from the transport

    def tick(self, count: int = 1) -> None:
        """Advance the clock by `count` ticks. They act at once, and none is ever dropped.

        With lease-based reads, a leader that was held up must take all ticks that it has missed before it takes reads,
        and a follower only one: the promise that it has just given to a leader must not end early
        (`pyraft.core.lease`).
        """
        self._call(self._node.tick, _without_bool(count))
        if self._is_taking and self._awaits_advance:
            if self._overdue < self._patience <= self._overdue + count:
                self._logger.warning("%x: ready() waits for advance() of the last Ready; was it forgotten?", self._id)
            self._overdue += count

    def campaign(self) -> CampaignRefusal | None:
        """Stand for election now; why not, or None if it does."""
        return self._call(self._node.campaign)

    def transfer_leader(self, target: int) -> TransferRefusal | None:
        """Hand leadership to voter `target`, or ask the leader to; why nothing was started, or None. What is proposed
        on the leader meanwhile waits.
        """
        return self._call(self._node.transfer_leader, _without_bool(target))

    def forget_leader(self) -> None:
        """On a follower: act as if no leader were known; see `RawNode.forget_leader`."""
        self._call(self._node.forget_leader)

    def report_unreachable(self, id: int) -> None:
        """Report that the last message to `id` was not delivered."""
        self._call(self._node.report_unreachable, _without_bool(id))

    def report_snapshot(self, id: int, status: SnapshotStatus) -> None:
        """Report the fate of the snapshot sent to `id`: to be called for every MsgSnap."""
        self._call(self._node.report_snapshot, _without_bool(id), status)

    def status(self) -> Status:
        """Everything worth knowing, as a copy. Never raises, also on a node that has failed or was stopped."""
        return self._node.status()

    async def stop(self) -> None:
        """Take no more calls, and end those that wait with NodeStoppedError; return when they have ended. May be
        repeated.
        """
        self._is_stopped = True
        self._end(NodeStoppedError)
        await asyncio.sleep(0)

    # -- how a call is made

    def _call(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Make a call of the node, then wake who was waiting for what it has changed."""
        self._check_running()
        try:
            result = call(*args, **kwargs)
        except MisuseError:
            raise  # nothing has changed; perhaps another call is under way
        except BaseException:
            self._wake()
            raise
        self._wake()
        return result

    async def _let_others_run(self) -> None:
        """Give way once, so that a task that calls without a pause does not keep ticks and Readys from their turn."""
        self._check_running()
        await asyncio.sleep(0)
        self._check_running()

    def _check_running(self) -> None:
        if self._is_stopped:
            raise NodeStoppedError

    def _wake(self) -> None:
        self._proposals.resume()
        self._reads.resume()
        try:
            if self._node.has_ready():
                self._has_news.set()
        except NodeFailedError as failure:
            cause = failure.cause
            self._end(lambda: NodeFailedError(cause))

    def _end(self, make_error: Callable[[], Exception]) -> None:
        self._proposals.end(make_error)
        self._reads.end(make_error)
        self._has_news.set()
