"""Group: the nodes of a run, as a script controls them."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable
from copy import deepcopy
from typing import Any, Final, TypeVar

from raftpb import Message
from rafttest.loop_sim.clients import Clients, Outcome, ask
from rafttest.loop_sim.cluster import Cluster, address_of
from rafttest.loop_sim.node import NodeProcess
from rafttest.loop_sim.own_invariant import has_not_run
from rafttest.loop_sim.simulation import Simulation
from rafttest.view.timeline import WORLD, Kind
from rafttest.virtual.network import directions_between

PATIENCE_SECONDS: Final = 60.0
UNRECORDED: Final = "functions run in a node"
"""The name under which a run counts the uses of `Group.on`."""
_POLL_SECONDS: Final = 0.001
"""No message is faster."""

T = TypeVar("T")


class Group:
    """The nodes of a simulated run, for the script that you pass to `run`.

    Nothing fails unless the script says so, and a node that is down stays down until `start`. `asyncio.sleep` passes
    virtual time. Use tasks to do several things at once; those that outlast the script are cancelled.

    Each method raises ValueError for an id that no node has. Those that need a running node also raise it for one that
    is down, or does not serve yet.

    Example:
        ```python
        async def script(group):
            old = group.leader
            group.partition([old])
            await group.until(lambda: group.leader not in (None, old))
            await group.call(group.leader, Put("key", "value"))
            assert "key" not in group.node(old).values


        result = run(1, program=MyProgram(), script=script)
        assert result, str(result)
        ```
    """

    def __init__(self, sim: Simulation, cluster: Cluster, clients: Clients) -> None:
        """Only `run` creates a group."""
        self._sim = sim
        self._cluster = cluster
        self._clients = clients
        self._sides: list[set[int]] = []
        self._drops: list[Callable[[Message], object]] = []
        self._let_through: Message | None = None
        self._restarting: set[int] = set()
        sim.drops = self._is_dropped

    # -- looking

    @property
    def leader(self) -> int | None:
        """The id of the running node that leads in the highest term, or None.

        A leader that is cut off still counts, until it steps down or another is elected.
        """
        leader = self._cluster.leader()
        return None if leader is None else leader.id

    def node(self, id: int) -> Any:
        """Return what `Program.start` has yielded for a running node. A restart yields another object.

        Only read it. To call a method that acts, use `on`, so that this happens in the node's process.
        """
        return self._serving(id).handle

    def address(self, id: int) -> str:
        """Return the `host:port` of a node, as in `Place.peers`. Any positive id has one, also before its start."""
        if not _is_id(id):
            raise ValueError(f"id is {id!r}; expected a positive int")
        return address_of(id)

    async def until(self, condition: Callable[[], T]) -> T:
        """Wait until `condition()` is true, and return its value. It is tried in each virtual millisecond.

        Raises:
            TimeoutError: It is still false after 60 virtual seconds.
            TypeError: `condition` is not a plain function.
        """
        _check_callable("condition", condition)
        return await self._wait(lambda: _plain("condition", condition()), "the condition is still false")

    # -- calling

    async def call(self, id: int, call: Any) -> Any:
        """Return the result of `Program.call` at a node. `Program.model` checks it when the script has ended.

        The call is made once, even with `Program.retries`. If you cancel this method, the call in the node is cancelled
        only with `Program.cancels_calls`.

        Args:
            id: A running node.
            call: A value such as `Program.make_call` returns.

        Raises:
            Exception: What the node has raised, if that is in `Program.errors`. Anything else is a violation.
            TimeoutError: The node's process has ended, or has not answered within 60 virtual seconds. The call may
                still take effect.
        """
        request = _Request(lambda handle: self._sim.program.call(handle, call))
        return deepcopy(request.result(id, await self._clients.record(self._serving(id), call, request.make)))

    async def on(self, id: int, function: Callable[[Any], Any]) -> Any:
        """Return `await function(node)`, which runs in the node's process. It raises and is cancelled as `call` is.

        Use it for what is not a client's call, such as a change of members. `Program.model` does not learn of it, so a
        `call` that sees its write is not linearizable.

        Args:
            id: A running node.
            function: Gets what `Program.start` has yielded. It may also be a plain function.

        Returns:
            A copy of the result, or the result itself if it cannot be copied.
        """
        _check_callable("function", function)
        node = self._serving(id)

        async def run(handle: Any) -> _Copied:
            result = function(handle)
            return _Copied(await result if inspect.isawaitable(result) else result)

        self._sim.report.note(Kind.REQUEST, id, "runs a function of the script")
        self._sim.report.count(UNRECORDED)
        request = _Request(run)
        return request.result(id, await request.make(node))

    # -- processes

    async def start(self, id: int) -> None:
        """Start a node that is down, and wait until it serves.

        The next unused id starts a new node, with an empty disk and `Place.joins`. To make it a member, ask another
        node through `on`.

        Raises:
            ValueError: The node is running, or its id is neither known nor the next one.
            TimeoutError: It has ended before it served, or does not serve within 60 virtual seconds.
        """
        cluster = self._cluster
        self._check_id(id, may_be_next=True)
        if id in cluster.running or id in self._restarting:
            raise ValueError(f"node {id} is already running")
        if id in cluster.machines:
            self._restarting.add(id)
            cluster.restart(id)
            self._sim.loop.call_soon(self._restarting.remove, id)
            await asyncio.sleep(0)
        else:
            cluster.add_machine()
            self._cut()
        node = cluster.processes[cluster.machines[id].process]
        await self._wait(lambda: _has_served(node) or not node.process.is_alive, f"node {id} does not serve")
        if not _has_served(node):
            raise TimeoutError(f"node {id} has ended before it served")

    async def stop(self, id: int) -> None:
        """Shut a node down in order, as `Program.start` describes, and wait until its process has ended.

        Raises:
            TimeoutError: It still runs after 60 virtual seconds.
        """
        node = self._serving(id)
        if not node.is_stopping:
            self._sim.report.note(Kind.FAULT, id, "is asked to stop")
            node.stop()
        await self._wait(lambda: not node.process.is_alive, f"node {id} has not stopped")

    def kill(self, id: int, *, power: bool = False) -> None:
        """Kill a node at once, as SIGKILL does. It may be starting or stopping.

        Args:
            id: A running node.
            power: True to cut its power. It then loses unsynced writes, and its connections go silent.
        """
        self._cluster.machines[self._running(id).id].kill(loses_power=power)

    # -- the network

    def partition(self, *sides: Iterable[int]) -> None:
        """Cut each side off from all other nodes, also from those that start later. Earlier partitions stay.

        As with TCP, what is sent meanwhile arrives after `heal`, unless its connection has been closed. `call` and `on`
        still reach every node.

        Args:
            sides: Collections of ids, as in `partition([1], [2, 3])`. They may have the next unused id.

        Raises:
            TypeError: A side is not a collection.
            ValueError: There is no side, or an empty one.
        """
        for side in sides:
            if not isinstance(side, Iterable):
                raise TypeError(f"a side is {side!r}; expected a collection of ids, as in partition([1], [2, 3])")
        checked = [{self._check_id(id, may_be_next=True) for id in side} for side in sides]
        if not checked or not all(checked):
            raise ValueError("expected at least one side, and at least one id in each")
        text = " | ".join(str(sorted(side)) for side in checked)
        self._sim.report.note(Kind.FAULT, WORLD, f"the script cuts off {text}")
        self._sides += checked
        self._cut()

    def drop(self, matches: Callable[[Message], object]) -> None:
        """Lose each arriving `raftpb.Message` for which `matches` is true, until `heal`. Earlier conditions stay.

        The message is lost just before `RawNode.step`, so its sender's transport takes it for delivered.

        Raises:
            TypeError: `matches` is not callable.
        """
        _check_callable("matches", matches)
        self._sim.report.note(Kind.FAULT, WORLD, "the script begins to drop messages")
        self._drops.append(matches)

    def heal(self) -> None:
        """End all partitions and drops. Nodes that are down stay down."""
        self._sim.report.note(Kind.FAULT, WORLD, "the network heals")
        self._sides, self._drops = [], []
        self._sim.network.heal()

    def _cut(self) -> None:
        for side in self._sides:
            self._sim.network.cut |= directions_between(side, self._cluster.machines)

    def _is_dropped(self, m: Message) -> bool:
        if m is self._let_through:  # It passes a recorder first, and then the recorder's node.
            return False
        try:
            if any(_plain("matches", matches(m)) for matches in self._drops):
                return True
        except Exception as error:  # The node's transport must neither get the blame, nor hide it.
            self._sim.report.fail_by_exception(error, WORLD, who="The condition of Group.drop")
        self._let_through = m
        return False

    # -- what the methods share

    async def _wait(self, condition: Callable[[], T], problem: str) -> T:
        deadline = self._sim.loop.now + PATIENCE_SECONDS
        while not (value := condition()):
            if self._sim.loop.now >= deadline:
                raise TimeoutError(f"{problem} after {PATIENCE_SECONDS:.0f} s")
            await asyncio.sleep(_POLL_SECONDS)
        return value

    def _check_id(self, id: int, *, may_be_next: bool = False) -> int:
        last = len(self._cluster.machines)
        if not _is_id(id) or id > last + may_be_next:
            following = f", and the next new one is {last + 1}" if may_be_next else ""
            hint = "; group.leader is None while no node leads" if id is None else ""
            raise ValueError(f"there is no node {id!r}: the ids are 1 to {last}{following}{hint}")
        return id

    def _running(self, id: int) -> NodeProcess:
        if (node := self._cluster.running.get(self._check_id(id))) is None:
            raise ValueError(f"node {id} is down; `await group.start({id})` starts it")
        return node

    def _serving(self, id: int) -> NodeProcess:
        if not _has_served(node := self._running(id)):
            raise ValueError(f"node {id} does not serve yet")
        return node


class _Request:
    """One request of a script, which keeps the node's exception for it.

    An `Outcome` has only the text, because a traceback would keep the objects of a dead process, and their locks.
    """

    def __init__(self, function: Callable[[Any], Awaitable[Any]]) -> None:
        self._function = function
        self._errors: list[Exception] = []

    async def make(self, node: NodeProcess) -> Outcome:
        program = node.sim.program

        async def serve(handle: Any) -> Any:
            try:
                return await self._function(handle)
            except program.errors as error:
                self._errors.append(error)
                raise

        return await ask(node, serve, PATIENCE_SECONDS, passes_cancellation=program.cancels_calls)

    def result(self, id: int, outcome: Outcome) -> Any:
        if outcome.is_answered:
            return outcome.result
        raise self._errors.pop() if self._errors else TimeoutError(f"node {id} has not answered: {outcome.problem}")


class _Copied:
    """Stands for a result. Its deep copy is a copy of that result if there can be one, and else the result itself."""

    def __init__(self, result: Any) -> None:
        self._result = result

    def __deepcopy__(self, _: object) -> Any:
        try:
            return deepcopy(self._result)
        except Exception:
            return self._result


def _has_served(node: NodeProcess) -> bool:
    return node.is_serving or node.is_stopping


def _is_id(id: object) -> bool:
    return isinstance(id, int) and not isinstance(id, bool) and id > 0


def _check_callable(name: str, function: object) -> None:
    if not callable(function):
        raise TypeError(f"{name} is {function!r:.60}; expected a function, such as a lambda")


def _plain(name: str, value: T) -> T:
    """Return what a condition has returned. A coroutine or a generator would count as true, so it raises TypeError."""
    if has_not_run(value) or inspect.isawaitable(value):
        raise TypeError(
            f"{name} returns a {type(value).__name__}; expected a plain function that returns a truth value"
        )
    return value
