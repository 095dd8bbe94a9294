"""`pyraft.host.Client`: concurrent requests, retries, finding the leader, and applying each request once."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
import trustme
from certificates import files
from real_hosts import QUICK, Cluster, cluster, run
from service_processes import Servers
from virtual_time import run as run_in_virtual_time
from waiting import until

from pyraft.host import Client, ClientServer, GroupOptions, NotServedError, serve_clients
from pyraft.host.net.client_frames import (
    Ask,
    ClientKind,
    Code,
    Numbered,
    Welcome,
    decode_requests,
    encode_answers,
    encode_leader,
    encode_welcome,
)
from pyraft.net.framing import split_frame
from pyraft.processes import free_ports

Answer = Callable[[int, Numbered], Numbered | None]
ROOMY = Welcome(1, 2000, 2**20, 2**20)


@asynccontextmanager
async def served(directory: Path, size: int = 1, options: GroupOptions = QUICK) -> AsyncIterator[list[str]]:
    """A cluster that serves clients; a read is answered with the number of lines. The addresses, the leader's first."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(size)]
    async with cluster(directory, size=size) as nodes:
        servers = []
        for id, address in enumerate(addresses, 1):
            group = await nodes.open_group(id, options=options)
            servers.append(await serve_clients(group, address, query=lines(nodes, id)))
        leader = await nodes.leader()
        try:
            yield addresses[leader - 1 :] + addresses[: leader - 1]
        finally:
            await asyncio.gather(*(server.close() for server in servers))


def lines(nodes: Cluster, id: int) -> Callable[[bytes], bytes]:
    return lambda query: query + b"%d" % len(nodes.notebooks[id, "main"].lines)


@pytest.mark.slow
def test_concurrent_requests_of_one_client_each_get_their_own_reply(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with served(tmp_path) as addresses, Client(addresses, group="main") as client:
            replies = await asyncio.gather(*(client.propose(b"x%d" % number) for number in range(3000)))
            assert sorted(map(int, replies)) == list(range(1, 3001)), "each was applied once"
            reads = await asyncio.gather(*(client.read(b"%d:" % number) for number in range(3000)))
            assert reads == [b"%d:3000" % number for number in range(3000)]

    run(scenario())


@pytest.mark.slow
def test_a_client_that_asks_a_follower_finds_the_leader(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with served(tmp_path, size=3) as addresses:
            for some in (addresses[1:2], addresses[1:], addresses[::-1]):
                async with Client([*some, addresses[0]]) as client:
                    await client.propose(b"x")
                    assert int(await client.read()) >= 1

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "text"),
    [
        pytest.param(b"x" * (QUICK.max_request_bytes + 1), "a request of 2097153 bytes", id="too long"),
        pytest.param(b"x" * QUICK.max_request_bytes, "", id="as long as can be"),
    ],
)
def test_client_accepts_a_request_of_max_request_bytes_and_refuses_a_longer_one(
    tmp_path: Path, data: bytes, text: str
) -> None:
    async def scenario() -> None:
        async with served(tmp_path) as addresses, Client(addresses) as client:
            if text:
                with pytest.raises(ValueError, match=text):
                    await client.propose(data)
            assert await client.propose(b"" if text else data) == b"1"

    run(scenario())


@pytest.mark.slow
def test_client_replaces_its_evicted_session_and_no_request_is_applied_twice(tmp_path: Path) -> None:
    async def scenario() -> None:
        # With room for one session, the two clients evict each other's session in every round.
        options = GroupOptions(max_client_sessions=1)
        async with served(tmp_path, options=options) as addresses, Client(addresses) as one, Client(addresses) as two:
            for turn in range(3):
                await asyncio.gather(*(one.propose(b"one") for _ in range(10)))
                await asyncio.gather(*(two.propose(b"two") for _ in range(10)))
                assert await one.read() == b"%d" % (20 * (turn + 1))

    run(scenario())


@pytest.mark.long
def test_concurrent_proposals_are_applied_exactly_once_while_nodes_are_killed(tmp_path: Path) -> None:
    """Two clients keep 200 increments of a counter in flight while every node, including the leader, is killed and
    restarted in turn. The final sum shows whether any increment was lost or applied twice.
    """

    async def add(client: Client, count: int) -> int:
        for _ in range(count):
            await client.propose(b"1")
        return count

    async def scenario(servers: Servers) -> None:
        addresses = list(servers.clients.values())
        async with Client(addresses, seconds=60) as one, Client(addresses[::-1], seconds=60) as two:
            await one.read()  # The first election needs every initial member.
            load = [asyncio.create_task(add(client, 30)) for client in (one, two) for _ in range(100)]
            for id in servers.clients:
                await asyncio.sleep(0.5)
                servers.kill(id)
                await one.propose(b"1000000")
                servers.start(id)
                await two.propose(b"1000000")
            added = sum(await asyncio.gather(*load))
            assert added == 6_000
            assert await one.read() == await two.read() == b"6006000"

    with Servers("tests.host.stream_server", tmp_path) as servers:
        asyncio.run(scenario(servers))


# -- a node of which a test says how it answers


class Node:
    """Answers each request as `answer(connection, request)` says, which may be never. `seen`: what it was asked."""

    def __init__(self, answer: Answer, welcome: Welcome) -> None:
        self.seen: list[tuple[int, Numbered]] = []
        self.most = 0
        """The most requests that were under way at a time."""
        self.address = ""
        self._answer = answer
        self._welcome = welcome
        self._connections = 0
        self._server: asyncio.Server | None = None
        self._writers: list[asyncio.StreamWriter] = []

    def stop(self) -> None:
        """Hang up, and listen no more."""
        assert self._server is not None
        self._server.close()
        for writer in self._writers:
            writer.close()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection, self._connections = self._connections, self._connections + 1
        self._writers.append(writer)
        buffer = bytearray()
        with suppress(ConnectionError):
            while data := await reader.read(2**16):
                buffer += data
                while (frame := split_frame(buffer, 2**20)) is not None:
                    del buffer[: frame[2]]
                    if frame[0] == ClientKind.HELLO:
                        writer.write(encode_welcome(self._welcome))
                    elif frame[0] == ClientKind.REQUESTS:
                        session, _, requests = decode_requests(frame[1])
                        self.seen += [(session, request) for request in requests]
                        self.most = max(self.most, len(requests))
                        answers = [self._answer(connection, request) for request in requests]
                        if given := [answer for answer in answers if answer is not None]:
                            writer.write(encode_answers(given))
        writer.close()


@asynccontextmanager
async def node(answer: Answer, welcome: Welcome = ROOMY) -> AsyncIterator[Node]:
    made = Node(answer, welcome)
    server = await asyncio.start_server(made.serve, "127.0.0.1", 0)
    made._server = server
    made.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield made
    finally:
        server.close()


def done(_: int, request: Numbered) -> Numbered:
    return Numbered(request.number, Code.DONE, (9).to_bytes(8) if request.kind == Ask.REGISTER else request.data)


def test_client_stays_within_the_servers_request_and_byte_limits(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with node(done, Welcome(1, 5, 100, 2**20)) as strict, Client([strict.address]) as client:
            await asyncio.gather(*(client.read(b"x") for _ in range(50)))
            assert strict.most == 5
            strict.most = 0
            await asyncio.gather(*(client.read(b"x" * 40) for _ in range(50)))
            assert strict.most == 2, "100 bytes"
            assert await client.read(b"x" * 500) == b"x" * 500, "a single one may be longer"

    run(scenario())


def test_client_resends_an_unanswered_request_with_the_same_session_and_sequence_number() -> None:
    def silent_at_first(connection: int, request: Numbered) -> Numbered | None:
        if connection == 0 and request.kind == Ask.PROPOSE:
            return Numbered(99, Code.DONE, b"an answer to nothing, after which the client hangs up")
        return done(connection, request)

    async def scenario() -> None:
        async with node(silent_at_first) as lossy, Client([lossy.address]) as client:
            assert await client.propose(b"x") == b"x"
            asked = [(session, request) for session, request in lossy.seen if request.kind == Ask.PROPOSE]
            assert len(asked) == 2
            assert asked[0] == asked[1]

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "may_still_happen"),
    [
        pytest.param(Code.NOT_SERVED, False, id="not served"),
        pytest.param(Code.UNKNOWN, True, id="unknown"),
        pytest.param(None, True, id="no answer"),
        pytest.param(Code.NOT_LEADER, False, id="nobody leads"),
    ],
)
def test_timeout_sets_may_still_happen_only_for_a_proposal_with_an_unknown_outcome(
    code: Code | None, may_still_happen: bool
) -> None:
    def refuse(connection: int, request: Numbered) -> Numbered | None:
        if request.kind == Ask.REGISTER:
            return done(connection, request)
        data = encode_leader(0, "") if code == Code.NOT_LEADER else b"no quorum"
        return Numbered(request.number, code, data) if code is not None else None

    async def scenario() -> None:
        async with node(refuse) as unable, Client([unable.address], seconds=0.3) as client:
            proposal, read = client.propose(b"x"), client.read(b"y")
            with pytest.raises(NotServedError, match=r"no answer within 0\.3 s") as error:
                await proposal
            assert error.value.may_still_happen is may_still_happen
            with pytest.raises(NotServedError) as error:
                await read
            assert not error.value.may_still_happen

    run_in_virtual_time(scenario(), real_seconds=0.01)  # it has to be asked before the client gives up


@pytest.mark.parametrize("first", [None, Code.UNKNOWN], ids=["lost", "unknown"])
@pytest.mark.parametrize("longest", [2**20, 1], ids=["refused by check", "too long for the next node"])
def test_refused_proposal_raises_value_error_only_if_no_earlier_attempt_may_have_been_applied(
    first: Code | None, longest: int
) -> None:
    def fail(connection: int, request: Numbered) -> Numbered | None:
        if request.kind == Ask.REGISTER:
            return done(connection, request)
        asyncio.get_running_loop().call_soon(lenient.stop)
        return Numbered(request.number, first, b"no quorum") if first is not None else None

    def refuse(_: int, request: Numbered) -> Numbered:
        return Numbered(request.number, Code.REFUSED, b"over the limit")

    async def scenario() -> None:
        nonlocal lenient
        async with (
            node(fail) as lenient,
            node(refuse, Welcome(2, 10, 100, longest)) as strict,
            Client([lenient.address, strict.address]) as client,
        ):
            with pytest.raises(NotServedError, match=r"may have been applied.*the limit") as error:
                await client.propose(b"xx")
            assert error.value.may_still_happen
            with pytest.raises(ValueError, match="the limit"):
                await client.propose(b"a first attempt")

    lenient = Node(fail, ROOMY)
    run(scenario())


def test_applied_request_with_an_oversized_reply_fails_with_may_still_happen() -> None:
    def answer(connection: int, request: Numbered) -> Numbered:
        if request.kind == Ask.REGISTER:
            return done(connection, request)
        return Numbered(request.number, Code.APPLIED, b"it was applied, but its answer has 16777217 bytes")

    async def scenario() -> None:
        async with node(answer) as terse, Client([terse.address]) as client:
            with pytest.raises(NotServedError, match="it was applied") as error:
                await client.propose(b"x")
            assert error.value.may_still_happen

    run(scenario())


def test_closing_a_client_fails_its_pending_and_later_requests() -> None:
    async def scenario() -> None:
        client = Client([f"127.0.0.1:{free_ports(1)[0]}"])
        waiting = client.propose(b"x")
        await asyncio.sleep(0.05)
        await client.close()
        with pytest.raises(NotServedError, match="the client was closed") as error:
            await waiting
        assert not error.value.may_still_happen, "it was never sent"
        with pytest.raises(NotServedError, match="the client is closed"):
            client.read()

    run(scenario())


def test_cancelled_request_does_not_block_later_requests() -> None:
    def ignore(connection: int, request: Numbered) -> Numbered | None:
        return None if request.data == b"slow" else done(connection, request)

    async def scenario() -> None:
        async with node(ignore) as deaf, Client([deaf.address]) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.propose(b"slow"), 0.05)
            assert len(await asyncio.gather(*(client.propose(b"x") for _ in range(1500)))) == 1500

    run(scenario())


def test_client_switches_to_another_node_when_one_keeps_refusing() -> None:
    """A node that has closed its Raft group but still accepts connections refuses every request. A client must then try
    another node.
    """

    def refuse(_: int, request: Numbered) -> Numbered:
        return Numbered(request.number, Code.NOT_SERVED, b"the group is closed")

    async def scenario() -> None:
        async with node(refuse) as closed, node(done) as other, Client([closed.address, other.address]) as client:
            assert await client.propose(b"x") == b"x"

    run(scenario())


def test_client_tries_another_node_after_a_redirect_to_a_dead_leader() -> None:
    dead = f"127.0.0.1:{free_ports(1)[0]}"

    def refuse(_: int, request: Numbered) -> Numbered:
        return Numbered(request.number, Code.NOT_LEADER, encode_leader(7, dead))

    async def scenario() -> None:
        async with node(refuse) as misled, node(done) as other, Client([misled.address, other.address]) as client:
            assert await client.propose(b"x") == b"x"

    run(scenario(), seconds=10)


def test_client_follows_a_redirect_to_the_leaders_new_address() -> None:
    moved_to: list[str] = []

    def once(connection: int, request: Numbered) -> Numbered | None:
        return done(connection, request) if request.data != b"second" else None

    def follower(_: int, request: Numbered) -> Numbered:
        return Numbered(request.number, Code.NOT_LEADER, encode_leader(1, moved_to[0]))

    async def scenario() -> None:
        async with node(done) as new, node(follower, Welcome(2, 64, 2**20, 2**20)) as other:
            moved_to.append(new.address)
            async with node(once) as old, Client([old.address, other.address], seconds=5) as client:
                assert await client.propose(b"first") == b"first"
                old.stop()
                assert await client.propose(b"second") == b"second"

    run(scenario(), seconds=10)


@pytest.mark.slow
def test_client_keeps_waiting_for_a_reply_that_arrives_slowly() -> None:
    """A server sends a large reply in pieces, 0.9 s apart, which in total takes longer than a client waits for a silent
    server. The client must count each piece as a sign of life.
    """
    answer = encode_answers([Numbered(1, Code.DONE, bytes(2**20))])

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(2**16)
        writer.write(encode_welcome(ROOMY))
        await reader.read(2**16)
        for start in range(0, len(answer), 2**16):
            writer.write(answer[start : start + 2**16])
            await asyncio.sleep(0.9 if start + 2**16 < len(answer) else 0)
        writer.close()

    async def scenario() -> None:
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        async with server, Client([f"127.0.0.1:{server.sockets[0].getsockname()[1]}"], seconds=60) as client:
            assert len(await client.read()) == 2**20

    run_in_virtual_time(scenario(), real_seconds=0.01)


@pytest.mark.slow
def test_client_and_server_each_require_a_trusted_tls_certificate(tmp_path: Path) -> None:
    async def scenario() -> None:
        authority = trustme.CA()
        ours, theirs = files(tmp_path, "node-1", authority), files(tmp_path, "theirs", trustme.CA(), trusted=authority)
        distrusting = files(tmp_path, "distrusting", authority, trusted=trustme.CA())
        async with cluster(tmp_path, "main", size=1) as nodes:
            async with await serve_clients(nodes.group(1), "127.0.0.1:0", tls=ours) as server:
                async with Client([server.address], tls=ours) as client:
                    assert await client.propose(b"x") == b"1"
                for tls in (None, theirs, distrusting):
                    async with Client([server.address], tls=tls, seconds=0.5) as client:
                        with pytest.raises(NotServedError):
                            await client.propose(b"y")
            assert nodes.notebooks[1, "main"].lines == [b"x"]

    run(scenario())


async def refusal(client: Client) -> str:
    """The reason why a client is not served, once it has heard it."""
    reading = client.read()
    await until(lambda: "refused" in client.problem)
    reading.cancel()
    return client.problem


@pytest.mark.slow
def test_a_client_for_another_group_is_refused(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with served(tmp_path) as addresses, Client(addresses, group="other") as client:
            assert "expected a client of group main, got one of 'other'" in await refusal(client)

    run(scenario())


@pytest.mark.slow
def test_server_on_port_zero_is_reachable_at_its_reported_address(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main", size=1) as nodes:
            server: ClientServer = await serve_clients(nodes.group(1), "127.0.0.1:0")
            async with server, Client([server.address]) as client:
                assert await client.propose(b"x") == b"1"
                with pytest.raises(ValueError, match="answers no reads"):
                    await client.read()
                await until(lambda: server.bytes == 0)

    run(scenario())


@pytest.mark.slow
def test_one_port_serves_several_groups(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, "main", "other", size=1) as nodes:
            async with await serve_clients(nodes.group(1), "127.0.0.1:0") as server:
                server.add(nodes.group(1, "other"), query=lambda query: b"other " + query)
                async with (
                    Client([server.address], group="main") as main,
                    Client([server.address], group="other") as other,
                ):
                    assert await other.propose(b"y") == b"1"
                    assert await main.propose(b"x") == b"1"
                    assert await other.read(b"z") == b"other z"
                server.remove("other")
                async with Client([server.address], group="other") as late:
                    assert "expected a client of group main, got one of 'other'" in await refusal(late)
            assert [nodes.notebooks[1, name].lines for name in ("main", "other")] == [[b"x"], [b"y"]]

    run(scenario())


def test_client_without_a_group_name_is_refused_by_a_server_of_several_groups(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with (
            cluster(tmp_path, "main", "other", size=1) as nodes,
            await serve_clients(nodes.group(1), "127.0.0.1:0") as server,
            Client([server.address]) as client,
        ):
            server.add(nodes.group(1, "other"))
            assert "expected a client of one of 2 groups, got one of ''" in await refusal(client)

    run(scenario())
