"""The counter example: its commands, its client, and exact sums while processes are killed."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import cast

import pytest
from service_processes import Servers

from examples.counter.client import Client, CounterClient, RefusedError
from examples.counter.server import Counter, Service
from pyraft.host import Group, NotLeaderError, NotServedError, RemovedError, Request, SessionExpiredError
from pyraft.processes import free_ports


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    """For tests that kill nobody."""
    with Servers("examples.counter", tmp_path_factory.mktemp("counter")) as servers:
        yield servers


@pytest.mark.slow
def test_add_and_get_commands_print_the_counter_value(servers: Servers) -> None:
    outputs = [servers.client("client", *words).communicate()[0] for words in (("add", "5"), ("add",), ("get",))]
    before = int(outputs[0]) - 5
    assert [int(output) - before for output in outputs] == [5, 6, 6]


@pytest.mark.slow
def test_only_the_leader_serves_reads_and_writes_and_followers_reply_with_its_address(servers: Servers) -> None:
    async def scenario() -> None:
        leader = await servers.leader()
        session = (await servers.ask(leader, "register")).removeprefix("ok ")
        for line in ("read", f"write {session} 1 1"):
            answers = {id: await servers.ask(id, line) for id in servers.clients}
            assert answers.pop(leader).startswith("ok ")
            assert set(answers.values()) == {f"leader {servers.clients[leader]}"}

    asyncio.run(scenario())


def test_a_client_that_knows_one_follower_finds_the_leader(servers: Servers) -> None:
    async def scenario() -> None:
        follower = next(id for id in servers.clients if id != leader)
        client = CounterClient([servers.clients[follower]])
        assert await client.add(1) == await client.get()
        client.close()

    leader = asyncio.run(servers.leader())
    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("line", "answer"),
    [
        pytest.param("write", "error", id="nothing to write"),
        pytest.param("write 1 1 5", "error the group does not know this session", id="a session that is none"),
        pytest.param("multiply 3", "error expected register, write or read", id="another verb"),
        pytest.param("\xff", "error expected register, write or read", id="no text"),
        pytest.param("x" * 100_000, "", id="a line without end"),
    ],
)
def test_malformed_request_is_refused_and_the_server_keeps_serving(servers: Servers, line: str, answer: str) -> None:
    async def scenario() -> None:
        leader = await servers.leader()
        assert (await servers.ask(leader, line)).startswith(answer)
        assert (await servers.ask(leader, "read")).startswith("ok ")

    asyncio.run(scenario())


@pytest.mark.long
def test_increments_count_once_while_leaders_are_killed(tmp_path: Path) -> None:
    """Eight clients increment a replicated counter while the current leader is killed and restarted three times.

    The final value must count each increment exactly once, despite retries.
    """

    async def add(servers: Servers, count: int) -> list[int]:
        client = CounterClient(list(servers.clients.values()), seconds=60)
        sums = [await client.add(1) for _ in range(count)]
        client.close()
        return sums

    async def scenario(servers: Servers) -> None:
        session = (await servers.ask(1, "register")).removeprefix("ok ")
        first = await servers.ask(await servers.leader(), f"write {session} 1 1000")
        load = [asyncio.create_task(add(servers, 100)) for _ in range(8)]
        for _ in range(3):
            await asyncio.sleep(0.3)
            killed = await servers.leader()
            servers.kill(killed)
            await servers.leader()
            servers.start(killed)
        sums = [one for sums in await asyncio.gather(*load) for one in sums]
        assert await servers.ask(await servers.leader(), f"write {session} 1 1000") == first, (
            "asked again, applied once"
        )
        assert await servers.ask(await servers.leader(), "read") == "ok 1800"
        assert len(set(sums)) == 800, "each client saw its own increments"

    with Servers("examples.counter", tmp_path) as servers:
        asyncio.run(scenario(servers))


@pytest.mark.parametrize(
    ("error", "answer"),
    [
        pytest.param(NotLeaderError(2, "node:1", "client:1"), b"leader client:1\n", id="another leads"),
        pytest.param(NotLeaderError(0, "", ""), b"leader \n", id="nobody leads"),
        pytest.param(RemovedError("removed"), b"leader \n", id="no member any more"),
        pytest.param(NotServedError("no quorum", may_still_happen=True), b"again no quorum\n", id="not now"),
        pytest.param(SessionExpiredError("too old"), b"error too old\n", id="never"),
    ],
)
def test_group_errors_map_to_redirect_retry_or_error_replies(error: Exception, answer: bytes) -> None:
    class Refusing:
        async def read(self, *, forward: bool) -> None:
            raise error

    async def scenario() -> None:
        service = Service(cast(Group, Refusing()), Counter())
        server = await asyncio.start_server(service.serve, "127.0.0.1", 0)
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(b"read\n")
        writer.write_eof()
        assert await reader.read() == answer
        writer.close()
        server.close()

    asyncio.run(scenario())


def test_client_raises_timeout_error_when_no_server_answers() -> None:
    async def scenario() -> None:
        client = Client([f"127.0.0.1:{free_ports(1)[0]}"], seconds=0.2)
        with pytest.raises(TimeoutError, match=r"no answer within 0\.2 s"):
            await client.read()

    asyncio.run(scenario())


def test_late_reply_to_a_cancelled_request_is_not_returned_for_the_next_request() -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while line := await reader.readline():
                await asyncio.sleep(0.1 if line == b"read slow\n" else 0.0)
                writer.write(b"error no\n" if line == b"read wrong\n" else b"ok " + line)
        finally:
            writer.close()

    async def scenario() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        client = Client([f"127.0.0.1:{server.sockets[0].getsockname()[1]}"])
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await client.read("slow")
        assert await client.read("quick") == "read quick"
        with pytest.raises(RefusedError, match="no"):
            await client.read("wrong")
        client.close()
        server.close()

    asyncio.run(scenario())


def test_counter_refuses_invalid_numbers_and_its_value_survives_a_snapshot() -> None:
    counter, copy = Counter(), Counter()
    requests = [Request(index, 1, data) for index, data in enumerate((b"5", b"-7", b"1" * 19, b"one", b""), 1)]
    no = b"expected a number of at most 18 digits"
    assert counter.apply(requests) == [b"5", b"-2", no, no, no]
    copy.install(counter.capture()())
    assert copy.answer(b"") == b"-2"


@pytest.mark.long
@pytest.mark.parametrize("module", ["examples.counter", "examples.lock"])
def test_node_outside_the_initial_members_exits_1_with_one_error_line(module: str) -> None:
    command = [sys.executable, "-m", module, "server", "--id", "9"]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    name = module.partition(".")[2]
    assert (done.returncode, done.stderr.count("\n")) == (1, 1)
    assert done.stderr.startswith(f"{name}: node 9 is not among the initial members")
