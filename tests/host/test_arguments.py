"""What an application passes on from its clients is refused at once, and never ends the host."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest
from host_cluster import Notebook
from virtual_cluster import Cluster, simulate
from virtual_hosts import play

from pyraft.host import (
    Client,
    ClientNumber,
    Host,
    HostOptions,
    NotServedError,
    TermChangedError,
    TlsFiles,
    serve_clients,
)
from pyraft.host.base.sessions import Refusal


@pytest.mark.parametrize("field", ["session", "number", "low"])
class TestANumberOfAClient:
    @pytest.mark.parametrize("number", [-1, 2**64])
    def test_has_its_range(self, field: str, number: int) -> None:
        with pytest.raises(ValueError, match=f"expected {field} as a number from 0 to"):
            ClientNumber(**{"session": 1, "number": 1, field: number})

    @pytest.mark.parametrize("number", [cast(Any, "1"), cast(Any, 1.0)], ids=repr)
    def test_is_an_int(self, field: str, number: int) -> None:
        with pytest.raises(TypeError, match="int"):
            ClientNumber(**{"session": 1, "number": 1, field: number})


@pytest.mark.parametrize(
    ("data", "term", "error"),
    [
        pytest.param("text", 0, TypeError, id="text"),
        pytest.param(bytearray(b"x"), 0, TypeError, id="bytes that may change"),
        pytest.param(b"x", -1, ValueError, id="a term below 0"),
        pytest.param(b"x", 2**64, ValueError, id="a term out of range"),
    ],
)
def test_what_cannot_be_encoded_is_refused(data: Any, term: int, error: type[Exception]) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(size=1)
        group = (await cluster.leader()).group
        with pytest.raises(error):
            await group.propose(data, term=term)
        with pytest.raises(error):
            await group.propose_all([b"first", data], term=term)
        assert await group.propose(b"next") == b"1", "nothing of it was applied, and the group works"
        await cluster.end()

    simulate(scenario())


def test_a_term_that_never_comes_is_refused_for_good() -> None:
    """Also by the compiled host, whose core has no terms from 2^63 on."""

    async def scenario() -> None:
        cluster = await Cluster.open(size=1)
        group = (await cluster.leader()).group
        with pytest.raises(TermChangedError):
            await group.propose(b"x", term=2**63)
        assert await group.propose(b"next") == b"1"
        await cluster.end()

    simulate(scenario())


def test_requests_of_which_some_were_applied_may_not_be_sent_again() -> None:
    """They were two entries, and another node began to lead between them."""

    async def scenario() -> None:
        cluster = await Cluster.open(size=1)
        group = (await cluster.leader()).group
        driver = cluster.nodes[1].host.groups[group.name].driver
        driver.prepare = lambda: None  # type: ignore[method-assign]
        asked = asyncio.create_task(group.propose_all([b"a", b"b"], term=group.term))
        await asyncio.sleep(0.001)
        first, second = driver.requests.outbox._waiting
        driver.requests.outbox.take_outcomes([(first, b"1"), (second, Refusal.TERM_CHANGED)])
        with pytest.raises(NotServedError, match="1 of 2 requests were applied") as caught:
            await asked
        assert caught.value.may_still_happen
        await cluster.end()

    simulate(scenario())


def test_a_client_is_named_by_a_client_number() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(size=1)
        group = (await cluster.leader()).group
        with pytest.raises(TypeError, match="expected client as a ClientNumber, got tuple"):
            await group.propose(b"x", client=cast(Any, (1, 2)))
        assert await group.propose(b"next") == b"1"
        await cluster.end()

    simulate(scenario())


@pytest.mark.parametrize(
    ("call", "given"),
    [
        ("transfer", {"seconds": "3"}),
        ("campaign", {"seconds": "3"}),
        ("snapshot", {"seconds": "3"}),
        ("change", {"remove": [3], "seconds": "3"}),
        ("change", {"remove": [3], "catch_up_seconds": "3"}),
        ("change", {"priorities": [1]}),
        ("change", {"priorities": {"1": 1}}),
        ("change", {"add": [4]}),
        ("change", {"add": {"4": "here:1"}}),
        ("change", {"remove": ["3"]}),
        ("change", {"remove": 3}),
        ("change", {"remove": [3], "version": "3"}),
        ("transfer", {"to": "1"}),
        ("read", {"max_age": "2"}),
        ("change", {"learners": "4=here:1"}),
    ],
    ids=str,
)
def test_an_argument_of_a_wrong_type_is_named_and_nothing_happens(call, given):
    async def scenario():
        cluster = await Cluster.open()
        group = (await cluster.leader()).group
        await group.propose(b"x")
        before = group.status()
        with pytest.raises(TypeError, match=f"^{[*given][-1]} is .*; expected "):
            await getattr(group, call)(**given)
        await asyncio.sleep(1)
        after = group.status()
        assert (after.term, after.applied, after.snapshot_index) == (before.term, before.applied, 0)
        await cluster.end()

    simulate(scenario())


@pytest.mark.parametrize(
    ("named", "call"),
    [
        ("options", lambda host: Host.open({"cluster": "c"})),
        ("name", lambda host: host.open_group(1, Notebook())),
        ("founders", lambda host: host.open_group("g", Notebook(), founders=["1"])),
        ("founders", lambda host: host.open_group("g", Notebook(), founders="1")),
        ("options", lambda host: host.open_group("g", Notebook(), options={"election_ticks": 5})),
        ("name", lambda host: host.close_group(host.groups["main"])),
        ("name", lambda host: host.destroy_group(host.groups["main"])),
        ("seconds", lambda host: host.drain(seconds="3")),
        ("an address", lambda host: serve_clients(host.groups["main"], 8000, system=host.system)),
        ("seconds", lambda host: Client(["10.0.0.1:8000"], seconds="3")),
        ("an address", lambda host: HostOptions(cluster="c", node=1, founders={1: 7000})),
        ("founders", lambda host: HostOptions(cluster="c", node=1, founders=["10.0.0.1:7000"])),
        ("tls", lambda host: HostOptions(cluster="c", node=1, listen="10.0.0.1:7000", tls="a.pem")),
        ("limits", lambda host: HostOptions(cluster="c", node=1, listen="10.0.0.1:7000", limits={})),
    ],
)
def test_a_host_names_an_argument_of_a_wrong_type_and_serves_on(named, call):
    async def scenario(hosts):
        await hosts.start_all("main")
        with pytest.raises(TypeError, match=f"^{named} is .*; expected "):
            await hosts.on(1, call(hosts.hosts[1]))
        assert await hosts.propose(1) == b"1"
        assert list(hosts.hosts[1].groups) == ["main"]

    play(scenario, size=1)


@pytest.mark.parametrize(("founders", "reason"), [([1, 2, 3], "a majority of the voters"), ([2], "not a member")])
def test_a_request_without_a_leader_says_what_is_missing(founders, reason):
    async def scenario(hosts):
        await hosts.start(1)
        await hosts.open_group(1, "main", founders)
        with pytest.raises(NotServedError, match=reason):
            await hosts.propose(1)

    play(scenario)


def test_a_start_that_fails_says_why_even_if_closing_takes_too_long(tmp_path):
    tls = TlsFiles(*[tmp_path / "missing.pem"] * 3)

    async def scenario():
        options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:9"}, tls=tls, close_seconds=1e-9)
        with pytest.raises(OSError, match=r"missing\.pem"):
            await Host.open(options)
        await asyncio.gather(*(asyncio.all_tasks() - {asyncio.current_task()}))

    asyncio.run(scenario())


@pytest.mark.parametrize("call", ["campaign", "transfer", "snapshot", "change"])
def test_a_timeout_of_nan_is_refused(call):
    async def scenario(hosts):
        await hosts.start_all("main")
        with pytest.raises(ValueError, match="seconds is nan"):
            await hosts.on(1, getattr(hosts.group(1), call)(seconds=float("nan")))

    play(scenario, 1)
