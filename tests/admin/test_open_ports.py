"""Ports beyond loopback without TLS work, are logged once, and are listed in `status`."""

import asyncio
import logging
import socket

import msgspec
import pytest
import trustme
from admin_cluster import http, operated, patient, pyraft  # noqa: F401
from certificates import files
from waiting import until

from pyraft.admin import serve_admin
from pyraft.admin.directory import admin_urls
from pyraft.admin.state import NodeState, OpenPort, describe
from pyraft.host import Host, HostOptions, serve_clients
from pyraft.host.base.system import System
from pyraft.processes import free_ports

ALL, LOCAL = "0.0.0.0", "127.0.0.1"


class Nothing:
    def apply(self, requests):
        return [b""] * len(requests)

    def capture(self):
        return bytes

    def install(self, data):
        pass


def options(name, **more):
    port = free_ports(1)[0]
    founders = {1: f"{LOCAL}:{port}"}
    return HostOptions(cluster="c", node=1, founders=founders, listen=f"{name}:{port}", tick_seconds=0.01, **more)


def warnings(caplog):
    return [one.getMessage() for one in caplog.records if one.levelno == logging.WARNING and " is open" in one.message]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "clients", "secured", "kinds"),
    [
        (LOCAL, LOCAL, "", []),
        (ALL, LOCAL, "", ["node"]),
        (LOCAL, ALL, "", ["client"]),
        (ALL, ALL, "", ["node", "client"]),
        (ALL, ALL, "node", ["client"]),
        (ALL, ALL, "node client", []),
    ],
)
def test_public_ports_without_tls_are_logged_once_and_shown_in_status_but_pass_status_check(
    tmp_path, caplog, nodes, clients, secured, kinds
):
    tls = dict.fromkeys(secured.split(), files(tmp_path, "node-1", trustme.CA()))

    async def scenario():
        async with await Host.open(options(nodes, tls=tls.get("node"))) as host:
            group = await host.open_group("g", Nothing())
            await group.propose(b"x")
            async with (
                await serve_clients(group, f"{clients}:0", tls=tls.get("client")),
                await serve_admin(host, f"{LOCAL}:0") as admin,
            ):
                text = await pyraft("status", "--check", f"--admin={admin.address}")
                said = await pyraft("status", "--json", f"--admin={admin.address}")
            assert [kind for kind, _ in host.open_ports] == [kind for kind in kinds if kind == "node"]
        assert host.open_ports == []
        return text, said.json["nodes"][0]["open_ports"]

    text, ports = asyncio.run(scenario())
    assert text.code == 0
    assert [port["kind"] for port in ports] == kinds
    assert ("open: node 1" in text.out) == bool(kinds)
    assert all(f"{port['kind']} port {port['address']}" in text.out for port in ports)
    assert len(warnings(caplog)) == bool(kinds)
    assert all(word in one for one in warnings(caplog) for word in (kinds[0], "pyraft secret", "PYRAFT_SECRET", "TLS"))


def test_a_hosts_list_of_unprotected_ports_omits_simulated_ports_and_those_of_other_hosts(caplog):
    async def scenario():
        async with await Host.open(options(ALL), system=System(make_socket=socket.socket)) as host:
            group = await host.open_group("g", Nothing())
            async with await serve_clients(group, f"{ALL}:0", system=host.system):
                assert not warnings(caplog)
                async with await Host.open(options(ALL)) as other:
                    assert other.open_ports
                    assert not host.open_ports

    asyncio.run(scenario())


def test_status_lists_a_non_loopback_admin_port_without_tls_as_unprotected():
    async def scenario():
        async with await Host.open(options(LOCAL)) as host:
            await host.open_group("g", Nothing())
            async with await serve_admin(host, f"{LOCAL}:0") as admin:
                local = await describe(host, (), admin=admin.url)
            found = [await describe(host, (), admin=f"{scheme}://node.example:1") for scheme in ("http", "https")]
        assert [one.open_ports for one in (local, *found)] == [[], [OpenPort("admin", "node.example:1")], []]

    asyncio.run(scenario())


def test_status_without_problems_and_open_ports_is_not_taken_for_a_healthy_one():
    said = b'{"cluster":"c","id":1,"address":"node.example:1","release":"0.1.0","peers":{},"groups":[]}'
    with pytest.raises(msgspec.ValidationError, match="missing required field"):
        msgspec.json.decode(said, type=NodeState)


@pytest.mark.slow
@pytest.mark.parametrize("is_seen", [True, False], ids=["down", "still connected"])
def test_a_membership_change_without_a_quorum_suggests_pyraft_recover(tmp_path, is_seen):
    async def scenario():
        async with operated(tmp_path, "g", size=2) as nodes:
            await (nodes.stop(2) if is_seen else nodes.hosts[2].close_group("g"))
            return await nodes.at(1, "remove", 2, "--force", "--timeout", 0.3)

    done = asyncio.run(scenario())
    assert done.code
    assert done.err.count("pyraft recover") == 1, done.err


def test_status_lists_a_public_admin_port_without_tls_as_unprotected_even_when_queried_on_loopback():
    async def scenario():
        port = free_ports(1)[0]
        alone = HostOptions(
            cluster="c", node=1, data_dir=None, founders={1: f"node.example:{port}"}, listen=f"{LOCAL}:{port}"
        )
        async with await Host.open(alone) as host:
            group = await host.open_group("g", Nothing())
            async with await serve_admin(host, f"{ALL}:0", token="t" * 32) as admin:
                await until(lambda: admin_urls(group))
                port = admin.address.rpartition(":")[2]
                _, said = await http(
                    "GET", f"http://{LOCAL}:{port}/-/status", headers={"Authorization": "Bearer " + "t" * 32}
                )
        assert msgspec.json.decode(said, type=NodeState).open_ports == [OpenPort("admin", f"node.example:{port}")]

    asyncio.run(scenario())
