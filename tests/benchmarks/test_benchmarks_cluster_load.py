"""The load on whole clusters: latencies omit nothing, wrong answers count for nothing, targets are judged."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
from virtual_time import run

import benchmarks.cluster_load.__main__ as command
from benchmarks.builds import ROOT
from benchmarks.cluster_load import idle_groups, report
from benchmarks.cluster_load.critical_path import syncs_on_critical_path
from benchmarks.cluster_load.generator import HttpLine, Job, LoadError, Seen
from benchmarks.cluster_load.generator import Load as Clients
from benchmarks.cluster_load.histogram import Histogram
from benchmarks.cluster_load.idle_groups import Idle
from benchmarks.cluster_load.measure import Effort, Load, Result, Results, Sample, measure
from benchmarks.cluster_load.nodes.raftexample_node import Sampler, slow_down
from benchmarks.cluster_load.profile import package_shares, read_stacks, shares
from benchmarks.cluster_load.systems import REQUESTS, SYSTEMS
from benchmarks.cluster_load.systems.base import Command, Place, Requests
from benchmarks.cluster_load.systems.raftexample import Raftexample
from benchmarks.cluster_load.targets import Run, verdicts
from benchmarks.cluster_load.wire import WireError, ask, split_message
from examples.raftexample import store
from pyraft import COMPILED
from pyraft.host import ClientNumber, Group, GroupOptions, MemoryLog, host, serve_clients
from pyraft.host.base.requests import Item
from pyraft.host.log.interface import GroupRecord, Write
from pyraft.host.replica.requests.outbox import Pending
from raftpb import HardState

LATENCY = 0.001
STALL = (3.0, 4.0)
"""A second in which the server below answers nothing."""


class Server(asyncio.Transport):
    """Answers a client after LATENCY, but for the stall."""

    def __init__(self, client: HttpLine, status: int = 204, body: bytes = b"") -> None:
        super().__init__()
        self.loop = asyncio.get_running_loop()
        self.client = client
        self.answer = b"HTTP/1.1 %d -\r\ncontent-length: %d\r\n\r\n%s" % (status, len(body), body)
        client.connection_made(self)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        at = self.loop.time() + LATENCY
        if STALL[0] < at < STALL[1]:
            at = STALL[1]
        self.loop.call_at(at, self.client.data_received, self.answer)

    def close(self) -> None:
        self.client.connection_lost(None)


def put_load(clients: int, rate: float, status: int = 204) -> Coroutine[Any, Any, Seen]:
    """Ten seconds of writes, after a warm-up of one."""

    async def work() -> Seen:
        load = Clients(Job("raftexample", ("", 0), "put", clients, rate, 10.0, 1.0, 128))

        async def connect(factory: Callable[[], HttpLine], *_: object) -> None:
            Server(factory(), status)

        asyncio.get_running_loop().create_connection = connect  # type: ignore[assignment, method-assign]
        await load.connect()
        seen = await load.run()
        await load.close()
        return seen

    return work()


class TestLatencies:
    """A server that takes 1 ms, and stops for one second of ten: a tenth of all requests should meet the stall, and one
    in a hundred should wait for 0.9 seconds or more of it.
    """

    def test_of_an_open_loop_omit_nothing(self) -> None:
        seen = run(put_load(clients=200, rate=100))
        latencies = Histogram(seen.latencies)
        assert latencies.total == pytest.approx(1000, abs=1)
        assert latencies.percentile(50) == pytest.approx(1, rel=0.03)
        assert latencies.percentile(99) == pytest.approx(900, rel=0.03)
        assert seen.a_second == pytest.approx(100, rel=0.01)

    def test_count_from_when_a_request_should_have_begun(self) -> None:
        """The only client waits for its answer; a hundred others would not have."""
        latencies = Histogram(run(put_load(clients=1, rate=100)).latencies)
        assert latencies.total == pytest.approx(1000, abs=1)
        assert latencies.percentile(99) > 880

    @pytest.mark.long
    def test_of_a_closed_loop_are_corrected(self) -> None:
        seen = run(put_load(clients=4, rate=0))
        latencies = Histogram(seen.latencies)
        assert seen.a_second == pytest.approx(4 * 900, rel=0.01)
        assert latencies.percentile(99) == pytest.approx(1, rel=0.03), "the stall is one request of each client"
        assert latencies.corrected().percentile(99) == pytest.approx(900, rel=0.03)
        assert latencies.corrected().percentile(50) == pytest.approx(1, rel=0.03)

    @pytest.mark.long
    def test_of_requests_that_the_end_overtakes_count(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """The server stops half a second before the end, and for two seconds."""
        monkeypatch.setattr(sys.modules[__name__], "STALL", (10.5, 12.5))
        latencies = Histogram(run(put_load(clients=4, rate=0)).latencies)
        assert latencies.percentile(100) == pytest.approx(2000, rel=0.03)

    @pytest.mark.long
    def test_tell_that_a_server_is_too_slow_for_the_rate(self) -> None:
        """One client can have 1,000 answers a second, and 4,000 requests come."""
        seen = run(put_load(clients=1, rate=4000))
        assert seen.unsent > 15_000
        assert Histogram(seen.latencies).percentile(50) > 5_000

    def test_of_errors_count_for_nothing(self) -> None:
        with pytest.raises(LoadError, match="answered with 503"):
            run(put_load(clients=1, rate=0, status=503))


def test_clients_of_the_stream_check_their_answers() -> None:

    class Values:
        """A store that forgets what is written last."""

        name = "store"
        options = GroupOptions()
        driver = SimpleNamespace(id=1)
        closed = ""
        versions = None

        def begin_request(self, done: Any, data: bytes, client: ClientNumber | None) -> Pending[Any]:
            done.set_result(store.Reply(store.Outcome.DONE, 2).encode(data))
            return Pending(Item(1, data, client=client), done)

        def begin_registration(self, done: Any) -> Pending[Any]:
            done.set_result((1).to_bytes(8))
            return Pending(Item(1, b""), done)

        def begin_read(self, *, forward: bool) -> asyncio.Future[None]:
            reader: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            reader.set_result(None)
            return reader

    async def work() -> None:
        server = await serve_clients(cast(Group, Values()), "127.0.0.1:0", query=lambda key: b"=an old value")
        host, port = server.address.split(":")
        load = Clients(Job("stream", (host, int(port)), "put", 50, 0, 0.2, 0.0, 128))
        await load.connect()
        assert (await load.run()).requests > 50
        with pytest.raises(LoadError, match="expected the value last written"):
            await load.each("get")
        await load.close()
        await server.close()

    asyncio.run(work())


@pytest.mark.parametrize("microseconds", [0, 1, 127, 128, 129, 1_000, 123_456, 10**9])
def test_a_histogram_is_exact_to_two_percent(microseconds: int) -> None:
    made = Histogram({microseconds: 3})
    assert made.percentile(50) * 1000 == pytest.approx(microseconds, rel=0.02)
    again = Histogram(made.as_dict())
    again.add(made)
    assert again.as_dict() == {latency: 2 * count for latency, count in made.as_dict().items()}


class TestTheWire:
    @pytest.mark.parametrize(
        "requests", [one for one in REQUESTS.values() if not one.is_stream], ids=lambda one: str(one.name)
    )
    def test_has_whole_requests(self, requests: Requests) -> None:
        for data in (requests.put(b"key-1", b"v" * 128), requests.get(b"key-1")):
            assert all(split_message(data[:length]) is None for length in range(len(data)))
            message = split_message(data + b"more")
            assert message is not None
            assert message.end == len(data)
        assert requests.shown(b"v" * 128) in requests.put(b"key-1", b"v" * 128)

    def test_refuses_what_it_cannot_read(self) -> None:
        with pytest.raises(WireError, match="in chunks"):
            split_message(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")


NODE = """
import asyncio, json, os, sys
from benchmarks.cluster_load.wire import serve

port, fault, *options = sys.argv[1:]
delay = 2 * float(options[1]) / 1000 if options else 0.0  # two syncs, one after the other
values = {}

def handle(method, path, body, answer):
    if path == "/-/leader":
        answer(200, b"2")
    elif path == "/-/figures":
        answer(200, json.dumps({"log_syncs": len(values)}).encode())
    elif method == "GET":
        answer(200, values.get(path, b""))
    else:
        if fault == "dies":
            os._exit(3)
        if fault != "forgets" or path not in values:
            values[path] = body
        asyncio.get_running_loop().call_later(delay, answer, 204, b"")

async def main():
    await (await serve(handle, int(port))).serve_forever()

asyncio.run(main())
"""


class Store:
    """A system whose nodes hold values in memory; the second one leads."""

    requests = REQUESTS["raftexample"]

    def __init__(self, fault: str = "", name: str = "I") -> None:
        self.name = name
        self.title = f"a store that {fault or 'works'}"
        self.fault = fault

    def build(self) -> None: ...

    def command(self, place: Place) -> Command:
        arguments = (sys.executable, "-P", "-c", NODE, str(place.client[1]), self.fault)
        return Command(arguments, {"PYTHONPATH": str(ROOT)})

    def leader(self, place: Place) -> int:
        return int(str(ask(place.client, "/-/leader")))

    def figures(self, place: Place) -> Mapping[str, float]:
        answer = ask(place.client, "/-/figures")
        assert isinstance(answer, dict)
        return answer


SHORT = Effort(seconds=0.2, warm_up_seconds=0.0, rounds=1)


class TestAMeasurement:
    @pytest.mark.long
    def test_has_what_clients_and_nodes_did(self) -> None:
        steps: list[str] = []
        loads = [Load("put", 3), Load("get", 2)]
        results = measure([Store()], loads, SHORT, steps.append)
        assert steps == ["I: starting", "I: put 3", "I: get 2"]
        for load in loads:
            result = results[load]["I"]
            assert result.failures == []
            (sample,) = result.samples
            assert sample.a_second > 0
            assert 0 < sample.p50 <= sample.p99
            if sys.platform.startswith("linux"):
                assert sample.resident_bytes > 1 << 20
                assert sample.cpu_microseconds["client"] > 0

    @pytest.mark.long
    @pytest.mark.parametrize(
        ("fault", "failure"),
        [("forgets", "expected the value last written"), ("dies", "node 2 ended by itself with exit code 3")],
    )
    def test_does_not_count_if_the_store_does_not_work(self, fault: str, failure: str) -> None:
        loads = [Load("put", 1), Load("put", 2)]
        results = measure([Store(fault)], loads, SHORT, lambda _: None)
        assert [results[load]["I"].samples for load in loads] == [[], []]
        assert all(failure in results[load]["I"].failures[0] for load in loads)

    @pytest.mark.long
    def test_finds_syncs_that_wait_for_each_other(self) -> None:
        assert round(syncs_on_critical_path(Store(), SHORT, lambda _: None)) == 2


def as_imported_here():
    """Return raftexample on the build that these tests run on."""
    system = Raftexample("P", "raftexample", compiled=COMPILED, find=lambda: (ROOT,))
    system.build()
    return system


class TestOurNodes:
    """The real ones: what the benchmark asks of them is there."""

    @pytest.mark.long
    def test_say_what_a_write_takes(self) -> None:
        load = Load("put", 4)
        result = measure([as_imported_here()], [load], SHORT, lambda _: None)[load]["P"]
        assert result.failures == []
        (sample,) = result.samples
        assert 0 < sample.figures["log_syncs"] <= 4
        assert 0 < sample.figures["sent_frames"] <= sample.figures["sent_messages"]
        assert result.lag() is not None

    @pytest.mark.long
    def test_are_idle(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(idle_groups, "_REST_SECONDS", 0.0)
        idle = idle_groups.measure_idle(as_imported_here(), 3, 1.5, lambda _: None)
        assert (idle.groups, idle.led) == (3, 3)
        assert 0 < idle.cores < 1
        assert 0 < idle.frames_a_second < 100

    def test_have_slower_disks_if_asked(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(host, "LogWriter", host.LogWriter)  # put back afterwards
        slow_down(0.05)

        async def write(sync: bool) -> float:
            log = host.LogWriter(MemoryLog(cluster="test", cluster_id="id", node=1))
            await log.write(GroupRecord(1, "main", 1))
            began = time.monotonic()
            await log.write(Write(1, hard_state=HardState(1, 1, 0), sync=sync))
            seconds = time.monotonic() - began
            await log.close()
            return seconds

        assert asyncio.run(write(sync=True)) >= 0.05


def busy(until: Callable[[], bool]) -> None:
    while not until():
        sum(range(1000))


class TestAProfile:
    @pytest.fixture
    def _signals(self) -> Iterator[None]:
        numbers = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGPROF)
        before = {number: signal.getsignal(number) for number in numbers}
        yield
        for number, handler in before.items():
            signal.signal(number, handler)

    @pytest.mark.usefixtures("_signals")
    def test_names_the_function_that_takes_the_time(self, tmp_path: Path) -> None:
        Sampler(tmp_path / "profile").install()
        signal.raise_signal(signal.SIGUSR1)
        end = time.process_time() + 0.1
        busy(lambda: time.process_time() > end)
        signal.raise_signal(signal.SIGUSR2)
        stacks = read_stacks((tmp_path / "profile").read_text())
        found = {one.name.rpartition(".")[2]: one for one in shares(stacks)}
        assert found["busy"].total > 0.8

    def test_adds_up_stacks(self) -> None:
        stacks = read_stacks("main.run;pyraft.host.driver.run 1\nmain.run;pyraft.host.driver.run;json.dumps 3\n")
        assert [(one.name, one.own, one.total) for one in shares(stacks)] == [
            ("json.dumps", 0.75, 0.75),
            ("pyraft.host.driver.run", 0.25, 1.0),
            ("main.run", 0.0, 1.0),
        ]
        assert package_shares(stacks) == [("json", 0.75), ("pyraft.host", 0.25)]


def sample(a_second: float, **figures: float) -> Sample:
    ticks = {"ticks": 1000.0} | {f"ticks_late_{limit}_ms": 20.0 / limit for limit in (1, 2, 5, 10, 20, 50, 100)}
    cpu = {"leader": 100.0, "follower": 50.0, "client": 30.0}
    return Sample(a_second, 1.0, 2.0, 1.5, cpu, figures, ticks, 2**25, 0, 0.1, {1000: 5})


def made_run() -> Run:
    """Everything that a whole run has; PySyncObj does 1,000 requests a second."""
    results: Results = {
        load: {
            "I": Result([sample(1400.0, log_syncs=0.1, sent_frames=0.3, sent_notes=0.1)]),
            "S": Result([sample(4200.0)]),
            "pysync": Result([sample(1000.0, log_syncs=0.2), sample(1000.0, log_syncs=0.2)]),
        }
        for load in command.LOADS
    }
    return Run(results, 1.1, Idle(1000, 1000, 1.0, 0.2, 39.0, 2**26))


class TestTargets:
    def test_are_kept_by_a_run_that_is_fast_enough(self) -> None:
        judged = verdicts(made_run())
        assert len(judged) == 6
        assert all(one.is_kept for one in judged)

    @pytest.mark.parametrize(
        ("change", "missed"),
        [
            (lambda run: replace(run, syncs_on_critical_path=2.0), ["critical path"]),
            (lambda run: replace(run, idle=replace(run.idle, led=900)), ["has a leader"]),
            (lambda run: replace(run, idle=replace(run.idle, cores=0.5)), ["cores a host"]),
            (lambda run: replace(run, idle=replace(run.idle, frames_a_second=60.0)), ["frames a second"]),
        ],
        ids=[
            "two syncs",
            "groups without a leader",
            "busy when idle",
            "chatty when idle",
        ],
    )
    def test_are_missed_one_by_one(self, change: Callable[[Run], Run], missed: list[str]) -> None:
        found = [one.promise for one in verdicts(change(made_run())) if not one.is_kept]
        assert len(found) == len(missed)
        assert all(word in promise for word, promise in zip(missed, found, strict=True))

    def test_say_nothing_of_what_was_not_measured(self) -> None:
        assert verdicts(Run()) == []


class TestTheCommand:
    @pytest.fixture
    def results(self, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
        """Where the published results would be."""
        monkeypatch.setattr(command, "RESULTS", tmp_path / "results")
        monkeypatch.setattr(command, "build", lambda _, systems: systems)
        monkeypatch.setattr(command, "measure_all", lambda *_: made_run())
        return tmp_path / "results"

    @pytest.mark.long
    def test_publishes_a_whole_run(self, results: Path, capsys: pytest.CaptureFixture[str]) -> None:
        assert command.main([]) == 0
        written = json.loads((results / "cluster_load.json").read_text())
        assert {load["label"] for load in written["loads"]} == {load.label for load in command.LOADS}
        assert all(target["is_kept"] for target in written["targets"])
        assert "| put 64 | I | 1,400 |  | 1.00 | 2.00 | 100 | 50.0 | 30.0 | 0.10 | 0.40 | 32.0 |  |" in (
            (results / "cluster_load.md").read_text()
        )
        assert (results / "cluster_load.svg").read_text().startswith("<?xml")
        assert "MISSED" not in capsys.readouterr().out

    @pytest.mark.parametrize(
        "arguments", [["--quick"], ["--rounds", "1"], ["--systems", "I,pysync"], ["--only", "loads"]], ids=" ".join
    )
    def test_publishes_no_part_of_one(self, results: Path, arguments: list[str]) -> None:
        assert command.main(arguments) == 0
        assert not results.exists()

    def test_fails_if_a_target_is_missed(self, results: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(command, "measure_all", lambda *_: replace(made_run(), syncs_on_critical_path=2.0))
        assert command.main(["--quick"]) == 1
        assert command.main(["--quick", "--look"]) == 0

    def test_fails_if_a_load_did(
        self, results: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        run = made_run()
        run.results[Load("put", 1)]["pysync"] = Result([], ["no leader"])
        monkeypatch.setattr(command, "measure_all", lambda *_: run)
        assert command.main(["--look"]) == 1
        assert "put 1: pysync: no leader" in capsys.readouterr().out
        assert not results.exists()

    @pytest.mark.long
    def test_measures_what_it_is_asked_for(
        self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
    ) -> None:
        monkeypatch.setattr(command, "SYSTEMS", {"I": Store()})
        assert command.main(["--match", "put 1", "--only", "loads", "--seconds", "0.1", "--rounds", "1"]) == 0
        assert "put 1,024" in capsys.readouterr().out

    def test_needs_something_to_measure(self, results: Path) -> None:
        assert command.main(["--match", "nothing is called this"]) == 2


def test_tables_show_a_load_that_failed() -> None:
    run = Run({Load("put", 1): {"I": Result([], ["dead"])}})
    assert report.lines(run)[0][:3] == ["put 1", "I", "failed"]


def test_every_system_has_its_requests() -> None:
    assert {system.requests.name for system in SYSTEMS.values()} == set(REQUESTS)
