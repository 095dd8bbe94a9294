"""Arguments of calls: a wrong one is refused at once and never ends the host, and an unusual one works."""

from __future__ import annotations

import asyncio
import logging
from typing import Any, cast

import pytest
from host_cluster import Notebook
from real_hosts import free_addresses
from virtual_cluster import Cluster, simulate
from virtual_hosts import play

from pyraft.host import (
    Client,
    ClientNumber,
    DiskFiles,
    GroupOptions,
    Host,
    HostOptions,
    TermChangedError,
    cluster_id,
    open_sqlite,
    serve_clients,
)
from pyraft.host.log.memory import MemoryLog
from pyraft.host.log.segments.store import open_segments


@pytest.mark.parametrize("field", ["session", "number", "low"])
class TestANumberOfAClient:
    @pytest.mark.parametrize("number", [-1, 2**64])
    def test_client_number_refuses_a_field_outside_the_uint64_range(self, field: str, number: int) -> None:
        with pytest.raises(ValueError, match=f"expected {field} as a number from 0 to"):
            ClientNumber(**{"session": 1, "number": 1, field: number})

    @pytest.mark.parametrize("number", [cast(Any, "1"), cast(Any, 1.0)], ids=repr)
    def test_client_number_refuses_a_field_that_is_not_an_int(self, field: str, number: int) -> None:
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
def test_propose_refuses_non_bytes_data_or_an_out_of_range_term_and_applies_nothing(
    data: Any, term: int, error: type[Exception]
) -> None:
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


def test_propose_with_an_unreachable_term_raises_term_changed_error() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(size=1)
        group = (await cluster.leader()).group
        with pytest.raises(TermChangedError):
            # The compiled core cannot represent terms from 2^63 on, but must raise the same error.
            await group.propose(b"x", term=2**63)
        assert await group.propose(b"next") == b"1"
        await cluster.end()

    simulate(scenario())


def test_propose_refuses_a_client_argument_that_is_not_a_client_number() -> None:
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
def test_group_call_names_a_wrongly_typed_argument_and_has_no_effect(call, given):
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
        ("an address", lambda host: HostOptions(cluster="c", node=1, data_dir=None, founders={1: 7000})),
        ("founders", lambda host: HostOptions(cluster="c", node=1, data_dir=None, founders=["10.0.0.1:7000"])),
        ("tls", lambda host: HostOptions(cluster="c", node=1, data_dir=None, listen="10.0.0.1:7000", tls="a.pem")),
        ("limits", lambda host: HostOptions(cluster="c", node=1, data_dir=None, listen="10.0.0.1:7000", limits={})),
    ],
)
def test_host_call_with_a_wrongly_typed_argument_raises_a_type_error_that_names_it(named, call):
    async def scenario(hosts):
        await hosts.start_all("main")
        with pytest.raises(TypeError, match=f"^{named} is .*; expected "):
            await hosts.on(1, call(hosts.hosts[1]))
        assert await hosts.propose(1) == b"1"
        assert list(hosts.hosts[1].groups) == ["main"]

    play(scenario, size=1)


@pytest.mark.parametrize("call", ["campaign", "transfer", "snapshot", "change"])
def test_a_timeout_of_nan_is_refused(call):
    async def scenario(hosts):
        await hosts.start_all("main")
        with pytest.raises(ValueError, match="seconds is nan"):
            await hosts.on(1, getattr(hosts.group(1), call)(seconds=float("nan")))

    play(scenario, 1)


@pytest.mark.parametrize("addresses", [[], ["nowhere"], ["http://127.0.0.1:80"]], ids=["none", "no port", "a URL"])
def test_client_refuses_an_empty_address_list_or_a_malformed_address(addresses: list[str]) -> None:
    with pytest.raises(ValueError, match="expected"):
        Client(addresses)


# -- what is unusual, and works in every build


def test_host_ignores_the_return_values_of_a_log_stores_commit_and_maintain():
    class Talkative(MemoryLog):
        def commit(self, records):
            super().commit(records)
            return len(records)

        def maintain(self):
            return "nothing to do"

    async def test():
        options = HostOptions(cluster="c", node=1, data_dir=None, founders={1: free_addresses(1)[0]}, tick_seconds=0.02)
        log = Talkative(cluster="c", cluster_id=cluster_id("c", options.founders), node=1)
        async with await Host.open(options, store=log) as host:
            assert await (await host.open_group("g", Notebook())).propose(b"abc") == b"1"

    asyncio.run(test())


ODD = "a\nERROR b\x1b[31m"


@pytest.mark.long
def test_group_with_control_characters_in_its_name_reopens_and_is_logged_escaped(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("HOME", str(tmp_path))
    caplog.set_level(logging.DEBUG)
    options = HostOptions(cluster="c", node=1, founders={1: "127.0.0.1:0"}, data_dir="~/raft\r", log="SQLite")
    assert options.data_dir == tmp_path / "raft"

    async def count():
        async with await Host.open(options) as host:
            group = await host.open_group(ODD, machine := Notebook(), options=GroupOptions(request_seconds=60))
            await group.propose(b"1")
            return len(machine.lines)

    assert [asyncio.run(count()) for _ in range(2)] == [1, 2]
    assert r"group a\nERROR b\x1b[31m" in caplog.text
    assert all(message.isprintable() for message in caplog.messages)


@pytest.mark.parametrize("open_log", [open_sqlite, open_segments])
def test_log_stores_accept_a_directory_given_as_str(tmp_path, open_log):
    open_log(str(tmp_path / "data"), cluster="c", cluster_id="", node=1).close()
    assert any((tmp_path / "data").iterdir())
    assert DiskFiles(str(tmp_path)).names("") == ["data"]
