"""The virtual time, processes, connections and disks that simulated hosts run on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

import pytest

from pyraft.disk.interface import GroupRecord, NodesRecord
from pyraft.host import MemoryLog
from rafttest.virtual.disk import VirtualDisk
from rafttest.virtual.files import FilesOfProcess, ProcessEndedError, VirtualFiles
from rafttest.virtual.loop import VirtualLoop
from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import Process

SECOND = 1.0


class Scene:
    """A loop, a network on which everything takes a second, and what has happened."""

    def __init__(self) -> None:
        self.loop = VirtualLoop()
        self.network = self.loop.network = VirtualNetwork(self.loop, Random(1), lambda *_: SECOND, lambda _: None)
        self.heard: list[str] = []

    def begin(self, process: Process, work: Coroutine[Any, Any, None]) -> None:
        process.context.copy().run(self.loop.create_task, work)

    def run(self, seconds: float) -> None:
        self.loop.run_until_complete(asyncio.sleep(seconds))


@pytest.fixture
def scene() -> Any:
    one = Scene()
    yield one
    one.loop.end()


async def tell_end(heard: list[str], name: str, seconds: float) -> None:
    try:
        await asyncio.sleep(seconds)
        heard.append(f"{name} woke up")
    finally:
        heard.append(f"{name} has cleaned up")


@pytest.mark.parametrize("dies", [False, True])
def test_unretrieved_future_exception_is_a_failure_only_if_its_process_is_alive(scene: Scene, dies: bool) -> None:
    """The simulator reports a future whose exception is never retrieved. A simulated process can be killed just before
    it would have retrieved one, so the futures of a dead process must not be reported.
    """
    one = Process(1)
    future = one.context.run(scene.loop.create_future)
    future.set_exception(ValueError("nobody asks"))
    if dies:
        one.die()
    del future
    assert len(scene.loop.failures) == (not dies)


@pytest.mark.parametrize("doom", ["now", "after steps", "after calls"])
def test_killed_process_runs_neither_its_pending_tasks_nor_their_cleanup(scene: Scene, doom: str) -> None:
    one, two = Process(1), Process(2)
    scene.begin(one, tell_end(scene.heard, "one", 5.0))
    scene.begin(two, tell_end(scene.heard, "two", 5.0))
    if doom == "after steps":
        one.doom_after_steps(2)  # the first begins the task, the second would end it
    scene.run(1.0)
    if doom == "now":
        one.die()
    elif doom == "after calls":
        one.doom_after_calls(1)
        assert not one.call_system()
    scene.run(10.0)
    assert scene.heard == ["two woke up", "two has cleaned up"]
    assert not one.is_alive


def test_resumed_process_runs_the_timers_that_expired_during_its_pause(scene: Scene) -> None:
    one = Process(1)
    scene.begin(one, tell_end(scene.heard, "one", 1.0))
    scene.run(0.5)
    one.is_paused = True
    scene.run(5.0)
    assert scene.heard == []
    scene.loop.resume(one)
    scene.run(0.0)
    assert scene.heard == ["one woke up", "one has cleaned up"]


def test_executor_jobs_run_one_after_another_in_virtual_time(scene: Scene) -> None:
    def work(name: str, seconds: float) -> str:
        scene.heard.append(f"{name} at {scene.loop.time():.0f}")
        scene.loop.spend(seconds)
        return name

    async def ask() -> list[str]:
        return list(
            await asyncio.gather(
                *(
                    scene.loop.run_in_executor(None, work, name, seconds)
                    for name, seconds in (("slow", 3.0), ("quick", 0.0))
                )
            )
        )

    assert scene.loop.run_until_complete(ask()) == ["slow", "quick"]
    assert scene.heard == ["slow at 0", "quick at 3"]


# -- connections


class Talker(asyncio.Protocol):
    """Writes down what it hears."""

    def __init__(self, name: str, scene: Scene) -> None:
        self.name = name
        self.scene = scene
        self.transport: Any = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def _tell(self, text: str) -> None:
        self.scene.heard.append(f"{self.scene.loop.time():.0f} {self.name}: {text}")

    def data_received(self, data: bytes) -> None:
        self._tell(data.decode())

    def connection_lost(self, exc: Exception | None) -> None:
        self._tell(f"lost by {type(exc).__name__}" if exc is not None else "closed")


def connected(scene: Scene) -> tuple[Process, Process, Talker, Talker]:
    """Return a server and a client with their processes, after two seconds."""
    here, there = Process(1), Process(2)
    server, client = Talker("server", scene), Talker("client", scene)

    async def serve() -> None:
        await scene.loop.create_server(lambda: server, "10.0.0.1", 80)

    async def connect() -> None:
        await scene.loop.create_connection(lambda: client, "10.0.0.1", 80)

    scene.begin(here, serve())
    scene.begin(there, connect())
    scene.run(2.0)
    while client.transport is None:
        scene.run(0.0)
    return here, there, server, client


def cut_one_way(scene: Scene, here: Process, there: Process, server: Talker, client: Talker) -> None:
    scene.network.cut.add((there.machine, here.machine))
    client.transport.write(b"a")
    server.transport.write(b"b")
    scene.loop.call_later(5.0, scene.network.open, {(there.machine, here.machine)})


def kill_server(scene: Scene, here: Process, there: Process, server: Talker, client: Talker) -> None:
    here.when_dead(lambda: scene.network.end_process(here, is_dark=False))
    here.die()


def cut_power(scene: Scene, here: Process, there: Process, server: Talker, client: Talker) -> None:
    here.when_dead(lambda: scene.network.end_process(here, is_dark=True))
    here.die()
    scene.loop.call_later(5.0, scene.network.light, here.machine)


def close(scene: Scene, here: Process, there: Process, server: Talker, client: Talker) -> None:
    client.transport.write(b"last")
    client.transport.close()
    client.transport.write(b"too late")


@pytest.mark.parametrize(
    ("happening", "heard"),
    [
        pytest.param(cut_one_way, ["3 client: b", "7 server: a"], id="one direction waits"),
        pytest.param(kill_server, ["3 client: lost by ConnectionResetError"], id="a process dies"),
        pytest.param(cut_power, ["8 client: lost by ConnectionResetError"], id="a machine without power says nothing"),
        pytest.param(close, ["2 client: closed", "3 server: last", "3 server: closed"], id="what was written arrives"),
    ],
)
def test_simulated_connection_delays_data_on_a_cut_link_and_is_lost_when_its_peer_dies_or_closes(
    scene: Scene, happening: Callable[..., None], heard: list[str]
) -> None:
    happening(scene, *connected(scene))
    scene.run(10.0)
    assert scene.heard == heard


def test_connecting_without_a_listener_is_refused_after_a_round_trip(scene: Scene) -> None:
    with pytest.raises(ConnectionRefusedError, match=r"nobody listens at 10\.0\.0\.9:80"):
        scene.loop.run_until_complete(scene.loop.create_connection(asyncio.Protocol, "10.0.0.9", 80))
    assert scene.loop.time() == 2 * SECOND


def test_writer_is_paused_while_unsent_bytes_exceed_the_limit(scene: Scene) -> None:
    scene.network.most_unsent = 10
    _, _, _, client = connected(scene)
    client.pause_writing = lambda: scene.heard.append("pause")  # type: ignore[method-assign]
    client.resume_writing = lambda: scene.heard.append("resume")  # type: ignore[method-assign]
    client.transport.set_write_buffer_limits(high=1 << 20)
    client.transport.write(b"x" * 11)
    scene.run(5.0)
    assert scene.heard == ["pause", "3 server: " + "x" * 11, "resume"]


# -- disks


def make_disk(seed: int = 1) -> VirtualDisk:
    return VirtualDisk(
        1, Random(seed), lambda _: None, lambda: MemoryLog(cluster="c", cluster_id="", node=1, random=lambda _: 7)
    )


def test_power_cut_loses_only_a_suffix_of_the_unsynced_commits() -> None:
    left = set()
    for seed in range(20):
        disk = make_disk(seed)
        store = disk.open()
        for name in ("a", "b"):
            store.commit([NodesRecord(name)])
        store.commit([GroupRecord(5, "g", 1)])  # synced, and with it what came before
        for name in ("c", "d"):
            store.commit([NodesRecord(name)])
        disk.lose_power()
        again = disk.open()
        left.add(again.nodes)
        assert 5 in again.groups
        assert (again.identity.incarnation, again.identity.directory) == (2, 8)
    assert left == {"b", "c", "d"}


def test_failed_write_blocks_later_writes_and_may_or_may_not_survive_reopening() -> None:
    left = set()
    for seed in range(20):
        disk = make_disk(seed)
        store = disk.open()
        disk.fails_after = 1
        store.commit([NodesRecord("a")])
        with pytest.raises(OSError, match="virtual disk has failed"):
            store.commit([NodesRecord("b")])
        with pytest.raises(RuntimeError, match="a write has failed before"):
            store.commit([NodesRecord("c")])
        left.add(disk.open().nodes)
    assert left == {"a", "b"}


def test_process_killed_between_file_operations_changes_no_more_files() -> None:
    files, process = VirtualFiles(), Process(1)
    of_process = FilesOfProcess(files, process)
    of_process.create("7/a/one")
    of_process.calls_left = 1
    of_process.create("7/a/two")
    for _ in range(2):
        with pytest.raises(ProcessEndedError):
            of_process.create("7/a/three")
    assert not process.is_alive
    assert files.names("7/a") == ["one", "two"]


def test_connections_over_a_slow_link_share_its_bandwidth(scene: Scene) -> None:
    scene.network.bytes_per_second[2] = 10
    heard = scene.heard

    class Listener(asyncio.Protocol):
        def data_received(self, data: bytes) -> None:
            heard.append(f"{len(data)} at {scene.loop.time():.0f}")

    async def listen() -> None:
        await scene.loop.create_server(Listener, "10.0.0.2", 7)

    async def talk() -> None:
        for _ in range(2):
            transport, _ = await scene.loop.create_connection(asyncio.Protocol, "10.0.0.2", 7)
            transport.write(bytes(30))

    scene.begin(Process(2), listen())
    scene.begin(Process(1), talk())
    scene.run(60.0)
    assert heard == ["30 at 5", "30 at 8"]
