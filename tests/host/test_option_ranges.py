"""Every value that an option accepts works with every call: the ends of each range, on three hosts and a client."""

from __future__ import annotations

import math
from dataclasses import fields, replace
from functools import partial
from pathlib import Path
from typing import get_type_hints

import pytest
from virtual_hosts import Hosts, address, play

from pyraft.host import Client, ClientLimits, GroupOptions, HostOptions, Limits, serve_clients

COUNTS = [-1, 0, 1, 2, 2**31, 2**32, 2**60 - 1, 2**64, math.inf]
TIMES = [math.nan, -1.0, 0.0, 1e300, math.inf]
"""A time that is merely shorter than the network needs is not among them."""
BASES = {
    GroupOptions: GroupOptions(snapshot_entries=5, catch_up_entries=1, max_request_bytes=1000, batch_bytes=1000),
    Limits: Limits(),
    ClientLimits: ClientLimits(),
}
LEAST = {"message_bytes": 2**16 + 1000, "snapshot_bytes": 1000, "connections": 4}
"""Limits that the scenario exceeds below these values; the host then refuses what they forbid, and says so."""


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
def test_the_ends_of_each_range_work(given):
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


@pytest.mark.parametrize(
    ("kind", "name", "value"),
    [
        (GroupOptions, "election_ticks", 1),
        (GroupOptions, "learner_margin", -1),
        (Limits, "handshakes", 0),
        (Limits, "ping_seconds", math.nan),
        (Limits, "least_snapshot_bytes_per_second", 0),
        (Limits, "snapshot_bytes_per_second_made", -1),
        (partial(Client, ["a:1"]), "seconds", math.nan),
        (partial(HostOptions, node=1, listen="a:1"), "cluster", "\u20ac" * 100),
        (partial(HostOptions, node=1, listen="a:1", cluster="c"), "client_address", "a" * 301),
        (partial(HostOptions, node=1, listen="a:1", cluster="c"), "tick_seconds", 5e-324),
    ],
)
def test_a_value_that_cannot_work_is_refused_by_its_name(kind, name, value):
    with pytest.raises(ValueError, match=f"^{name} .*; expected"):
        kind(**{name: value})


@pytest.mark.slow
def test_data_dir_is_annotated_as_it_is_taken():
    assert isinstance("data", get_type_hints(HostOptions)["data_dir"].__args__[0])
    assert HostOptions(cluster="c", node=1, listen="a:1", data_dir="data").data_dir == Path("data")
