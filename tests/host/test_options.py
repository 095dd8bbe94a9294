"""Options of hosts, groups and clients: invalid values are refused with advice, and accepted values work."""

from __future__ import annotations

import asyncio
import math
import re
from dataclasses import fields, replace
from fractions import Fraction
from functools import partial
from pathlib import Path
from typing import Any, get_type_hints

import pytest
from host_cluster import Notebook
from real_hosts import free_addresses
from virtual_hosts import Hosts, address, play

from pyraft.host import Client, ClientLimits, Host, serve_clients
from pyraft.host.options import GroupOptions, HostOptions
from pyraft.net.limits import Limits

THREE = {1: "a:1", 2: "b:1", 3: "c:1"}


@pytest.mark.parametrize(
    ("options", "address"),
    [
        pytest.param({"founders": THREE}, "a:1", id="as the founders' list says"),
        pytest.param({"founders": THREE, "listen": "0.0.0.0:9"}, "a:1", id="listening everywhere"),
        pytest.param({"join": ["a:1"], "listen": "localhost:9"}, "127.0.0.1:9", id="where it listens"),
        pytest.param({"join": ["a:1"], "listen": "0.0.0.0:9", "advertise": "http://D:9/"}, "d:9", id="as it says"),
    ],
)
def test_own_address_is_taken_from_the_advertise_option_the_initial_member_list_or_the_listen_option(
    options: dict[str, Any], address: str
) -> None:
    assert HostOptions(cluster="x", node=1, **{"data_dir": None, **options}).own_address() == address


# -- what cannot work is refused, with the way out

FOUNDER = partial(HostOptions, cluster="x", node=1, data_dir=None, founders=THREE)
JOINER = partial(HostOptions, cluster="x", node=1, data_dir=None, join=["d:1"])
LISTENING = partial(HostOptions, cluster="x", node=1, data_dir=None, listen="a:1")


def refused(make, name, value):
    """Return a case whose error must begin with the name of the option and its value."""
    return pytest.param(make, {name: value}, f"^{name} is {re.escape(str(value))}; expected", id=f"{name}={value}")


REFUSED = [
    pytest.param(FOUNDER, {"node": 0}, "node is 0; expected a number from 1", id="no id"),
    pytest.param(FOUNDER, {"node": 2**63}, r"expected a number from 1 to 2\^63 - 1", id="an id too large"),
    pytest.param(FOUNDER, {"cluster": ""}, "expected a name of 1 to 100", id="no name"),
    pytest.param(FOUNDER, {"cluster": "a\nb"}, "printable", id="a name of two lines"),
    pytest.param(LISTENING, {"cluster": "\u20ac" * 100}, "^cluster .*; expected", id="a name of too many bytes"),
    pytest.param(FOUNDER, {"join": ["d:1"]}, "bootstraps a cluster, or joins one", id="founder and joiner"),
    pytest.param(
        FOUNDER, {"node": 4}, "node 4 is not among the initial members .* use join", id="a founder who is none"
    ),
    pytest.param(FOUNDER, {"log": "paper"}, "log is 'paper'; expected one of sqlite, segments, rocksdb", id="no log"),
    pytest.param(
        FOUNDER, {"founders": {1: "a:1", 0: "b:1"}}, "initial member 0: expected an id", id="a founder without id"
    ),
    pytest.param(
        FOUNDER,
        {"founders": {1: "a:1", 2: "A:1"}},
        "initial members 1 and 2 have the same address a:1",
        id="two in one",
    ),
    pytest.param(FOUNDER, {"founders": {1: "a"}}, "expected an address host:port, got 'a'", id="no port"),
    pytest.param(FOUNDER, {"founders": {1: "0.0.0.0:1"}}, "that other nodes can reach", id="a founder everywhere"),
    pytest.param(FOUNDER, {"founders": {}}, "give founders, advertise or listen", id="nowhere"),
    pytest.param(FOUNDER, {"founders": {}, "listen": "0.0.0.0:1"}, "that other nodes can reach", id="everywhere"),
    pytest.param(JOINER, {}, "no address for this node", id="a joiner nowhere"),
    pytest.param(JOINER, {"listen": "0.0.0.0:1"}, "that other nodes can reach", id="a joiner everywhere"),
    pytest.param(LISTENING, {"client_address": "a" * 301}, "^client_address .*; expected", id="an address too long"),
    pytest.param(ClientLimits, {"requests": 0}, "requests is 0; expected at least 1", id="requests=0"),
    pytest.param(GroupOptions, {"catch_up_entries": math.nan}, "catch_up_entries is nan", id="catch_up_entries=nan"),
    refused(FOUNDER, "tick_seconds", 0),
    refused(LISTENING, "tick_seconds", 5e-324),
    *(refused(FOUNDER, "close_seconds", seconds) for seconds in (0, -1, math.nan, 1e300)),
    *(refused(GroupOptions, "election_ticks", ticks) for ticks in (0, 1)),
    *(refused(GroupOptions, "request_seconds", seconds) for seconds in (0, math.inf, math.nan)),
    refused(GroupOptions, "max_reads", 0),
    refused(GroupOptions, "batch_bytes", 0),
    refused(GroupOptions, "max_client_sessions", 2**32),
    refused(GroupOptions, "idle_ticks", -1),
    refused(GroupOptions, "learner_margin", -1),
    refused(Limits, "handshakes", 0),
    refused(Limits, "ping_seconds", math.nan),
    refused(Limits, "least_snapshot_bytes_per_second", 0),
    refused(Limits, "snapshot_bytes_per_second_made", -1),
    refused(partial(Client, ["a:1"]), "seconds", math.nan),
]


@pytest.mark.parametrize(("make", "options", "reason"), REFUSED)
def test_invalid_option_value_is_refused_with_the_reason(make, options, reason):
    with pytest.raises(ValueError, match=reason):
        make(**options)


@pytest.mark.parametrize("option", ["max_request_bytes", "batch_bytes"])
def test_request_or_batch_limit_too_large_for_a_message_is_refused(option: str) -> None:
    """Options that allow a log entry larger than a network message must be refused. Such an entry would never be
    replicated, nor would any entry after it.
    """

    def check(size: int) -> None:
        options: dict[str, Any] = {option: size}
        GroupOptions(**options).check_fit(Limits())

    check(8 << 20)
    with pytest.raises(ValueError, match=f"{option} is 8388609; expected at most 8388608, or larger message_bytes"):
        check((8 << 20) + 1)


@pytest.mark.parametrize("name", [field.name for field in fields(GroupOptions) if field.type in ("int", "float")])
def test_numeric_option_given_as_str_raises_a_type_error_that_names_it(name):
    with pytest.raises(TypeError, match=f"^{name} is '1'; expected"):
        GroupOptions(**{name: "1"})


# -- what Python lets a program pass in place of the declared types works in every build


def test_numeric_and_boolean_options_are_converted_to_their_declared_types():
    options = GroupOptions(
        catch_up_bytes=4e6, slow_follower_bytes=math.inf, lease_reads=1, batch_seconds=Fraction(1, 8)
    )
    got = (options.catch_up_bytes, options.slow_follower_bytes, options.lease_reads, options.batch_seconds)
    assert [(type(one), one) for one in got] == [(int, 4_000_000), (int, 2**62), (bool, True), (float, 0.125)]
    assert Limits(queued_messages=0.5).queued_messages == 1


def test_hosts_serve_with_options_given_as_other_numeric_types():
    async def test():
        limits = Limits(queued_messages=1e4, queued_bytes=math.inf, message_bytes=9e6, write_seconds=10)
        options = GroupOptions(promise_lease=1, lease_reads=0, catch_up_entries=1e3, request_seconds=30)
        founders = dict(enumerate(free_addresses(2), 1))
        given = {"cluster": "c", "founders": founders, "limits": limits, "tick_seconds": Fraction(1, 50)}
        async with (
            await Host.open(HostOptions(node=1, data_dir=None, **given)) as one,
            await Host.open(HostOptions(node=2, data_dir=None, **given)) as two,
        ):
            groups = [await host.open_group("g", Notebook(), options=options) for host in (one, two)]
            assert [await group.propose(b"abc", forward=1) for group in groups] == [b"1", b"2"]

    asyncio.run(test())


@pytest.mark.slow
def test_data_dir_is_annotated_to_accept_a_str_and_becomes_a_path():
    assert isinstance("data", get_type_hints(HostOptions)["data_dir"].__args__[0])
    assert HostOptions(cluster="c", node=1, listen="a:1", data_dir="data").data_dir == Path("data")


# -- every value that an option accepts works with every call, on three hosts and a client


COUNTS = [-1, 0, 1, 2, 2**31, 2**32, 2**60 - 1, 2**64, math.inf]


TIMES = [math.nan, -1.0, 0.0, 1e300, math.inf]  # none that is merely shorter than the network needs


BASES = {
    GroupOptions: GroupOptions(snapshot_entries=5, catch_up_entries=1, max_request_bytes=1000, batch_bytes=1000),
    Limits: Limits(),
    ClientLimits: ClientLimits(),
}


# Limits that the scenario exceeds below these values; the host then refuses what they forbid, and says so.
LEAST = {"message_bytes": 2**16 + 1000, "snapshot_bytes": 1000, "connections": 4}


def ends():
    for kind, base in BASES.items():
        for field in fields(kind):
            accepted = []
            least = LEAST.get(field.name) if kind is Limits else None
            counts = [least, *(one for one in COUNTS if one > least)] if least else [*COUNTS[:4], 8 << 20, *COUNTS[4:]]
            for value in {"int": counts, "float": TIMES, "bool": [True, 1]}.get(field.type, ()):
                try:
                    options = replace(base, **{field.name: value})
                    if kind is GroupOptions:
                        options.check_fit(Limits())
                    accepted.append(options)
                except (ValueError, TypeError):
                    continue
            for options in accepted[:1] + accepted[1:][-1:]:
                yield pytest.param(options, id=f"{kind.__name__}.{field.name}={getattr(options, field.name)}")


@pytest.mark.long
@pytest.mark.parametrize("given", list(ends()))
def test_cluster_serves_with_the_smallest_and_largest_value_of_each_option(given):
    chosen = BASES | {type(given): given}
    options, limits, client_limits = chosen[GroupOptions], chosen[Limits], chosen[ClientLimits]
    if type(given) is Limits:
        client_limits = ClientLimits(network=limits)
    data = b"xxxx"[: options.max_request_bytes]

    async def use_as_client(hosts: Hosts):
        leader = hosts.hosts[hosts.group(1).leader]
        opening = serve_clients(
            leader.groups["main"], f"10.0.0.{leader.node}:8000", query=bytes, limits=client_limits, system=leader.system
        )
        server = await hosts.on(leader.node, opening)
        async with Client([server.address], limits=limits) as client:
            assert await client.propose(data)
            assert await client.read(data) == data
        await hosts.on(leader.node, server.close())

    async def scenario(hosts: Hosts):
        for id in (1, 2):
            await hosts.start(id, "main", options=options, limits=limits)
        if options.election_ticks > 100:
            hosts.group(1).driver.node.campaign()
        assert await hosts.serves(1)
        assert await hosts.serves(2)
        for id in (1, 2) * 4:
            await hosts.propose(id, data)
        await hosts.on(1, hosts.group(1).register_client())
        await hosts.on(1, use_as_client(hosts))
        for id in (1, 2):
            assert await hosts.on(id, hosts.group(id).snapshot())
        assert await hosts.on(1, anext(hosts.group(1).backup()))
        await hosts.start(3, "main", options=options, limits=limits)
        await hosts.on(1, hosts.group(1).change(add={3: address(3)}))
        await hosts.lead(3)
        assert len(await hosts.read(3)) == 9
        for id, host in hosts.hosts.items():
            await hosts.on(id, host.close())

    play(scenario, size=2)


def test_max_request_bytes_does_not_limit_registrations_or_membership_changes():
    async def scenario(hosts):
        await hosts.start_all("main", options=GroupOptions(max_request_bytes=1))
        group = hosts.group(1)
        assert await hosts.on(1, group.register_client())
        assert (await hosts.on(1, group.change(remove=[3]))).voters == {1, 2}
        with pytest.raises(ValueError, match="the limit is 1"):
            await hosts.propose(1, b"xx")

    play(scenario)


def test_host_options_without_data_dir_are_refused():
    with pytest.raises(TypeError, match="data_dir"):
        HostOptions(cluster="c", node=1, founders=THREE)


def test_insecure_given_as_text_is_refused():
    with pytest.raises(TypeError, match=r"^insecure is 'no'; expected True or False"):
        FOUNDER(insecure="no")
