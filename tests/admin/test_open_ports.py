"""Ports beyond loopback without TLS are refused. With `insecure` they open, and are listed in `status`."""

import asyncio
import socket
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
import trustme
from admin_cluster import http, operated, patient, pyraft  # noqa: F401
from certificates import files
from waiting import until

from pyraft.admin import serve_admin
from pyraft.admin.directory import admin_urls
from pyraft.admin.state import NodeState, OpenPort, describe
from pyraft.host import Client, Credential, Host, HostOptions, Secret, serve_clients
from pyraft.net.tcp import TcpStreams
from pyraft.processes import free_ports
from pyraft.service import Service, Settings, SettingsError
from pyraft.util.system import System

ALL, LOCAL = "0.0.0.0", "127.0.0.1"
TOKEN = "t" * 32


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
    listen = f"{name}:{port}"
    return HostOptions(cluster="c", node=1, data_dir=None, founders=founders, listen=listen, tick_seconds=0.01, **more)


@pytest.fixture
def listening(monkeypatch):
    """The hosts of all addresses at which a socket has begun to listen."""
    hosts, listen = [], socket.socket.listen

    def note(end, *backlog):
        hosts.append(end.getsockname()[0])
        listen(end, *backlog)

    monkeypatch.setattr(socket.socket, "listen", note)
    return hosts


@pytest.mark.parametrize("name", [ALL, "0", "[::]"])
@pytest.mark.parametrize("how", ["default", "streams", "system"])
def test_node_port_is_refused_before_it_listens_also_with_other_streams_or_real_sockets(listening, name, how):
    given = {"streams": {"streams": TcpStreams()}, "system": {"system": System(make_socket=socket.socket)}}
    with pytest.raises(ValueError, match=r"node port .*HostOptions\(tls=Secret.*HostOptions\(insecure=True\)"):
        asyncio.run(Host.open(options(name), **given.get(how, {})))
    assert {*listening} <= {LOCAL}


@pytest.mark.parametrize(("ip", "is_refused"), [(ALL, True), ("127.0.1.1", False), (None, False)])
def test_custom_streams_are_refused_only_if_their_name_resolves_beyond_loopback(monkeypatch, ip, is_refused):
    def look_up(name, port, *_, flags=0, **__):
        if ip is None or flags & socket.AI_NUMERICHOST:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, port))]

    async def scenario():
        server = Mock(address="name.test:1", close=AsyncMock())
        streams = SimpleNamespace(connect=AsyncMock(), listen=AsyncMock(return_value=server))
        named = HostOptions(cluster="c", node=1, data_dir=None, founders={1: server.address})
        with pytest.raises(ValueError, match=r"node port 0\.0\.0\.0:1") if is_refused else nullcontext():
            await (await Host.open(named, streams=streams)).close()
        assert streams.listen.called != is_refused

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    asyncio.run(scenario())


def test_client_and_admin_ports_of_a_host_with_a_secret_need_it_too(listening):
    secret = Secret(Secret.generate())

    async def scenario():
        async with await Host.open(options(LOCAL, tls=secret)) as host:
            group = await host.open_group("g", Nothing())
            with pytest.raises(ValueError, match=r"client port .*tls=.*insecure=True"):
                await serve_clients(group, f"{ALL}:0")
            with pytest.raises(TypeError, match="insecure"):
                await serve_clients(group, f"{ALL}:0", insecure="no")
            with pytest.raises(ValueError, match=r"admin port .*tls=.*HostOptions\(insecure=True\)"):
                await serve_admin(host, f"{ALL}:0", token=TOKEN)
            assert ALL not in listening
            async with (
                await serve_clients(group, f"{ALL}:0", tls=host.options.tls) as server,
                await serve_admin(host, f"{ALL}:0", tls=host.options.tls),
                Client([server.address.replace(ALL, LOCAL)], tls=Credential(secret.credential())) as client,
            ):
                assert await client.propose(b"x") == b""
                assert host.open_ports == []

    asyncio.run(scenario())


def test_insecure_opens_no_admin_port_without_a_token():
    async def scenario():
        async with await Host.open(options(LOCAL, insecure=True)) as host:
            with pytest.raises(ValueError, match="give the admin port a token or TLS"):
                await serve_admin(host, f"{ALL}:0")

    asyncio.run(scenario())


def test_name_that_resolves_to_loopback_needs_no_switch():
    async def scenario():
        async with await Host.open(options("127.1")) as host:
            assert host.open_ports == []

    asyncio.run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("port", ["LISTEN", "CLIENT_LISTEN", "ADMIN_LISTEN"])
@pytest.mark.parametrize("way_out", ["SECRET", "INSECURE"])
def test_service_names_its_variables_and_starts_on_the_same_directory_with_either(tmp_path, listening, port, way_out):
    own, clients, admin = free_ports(3)
    numbers = {"LISTEN": own, "CLIENT_LISTEN": clients, "ADMIN_LISTEN": admin}
    variables = {name: f"{ALL if name == port else LOCAL}:{number}" for name, number in numbers.items()}
    variables |= {"ADVERTISE": f"{LOCAL}:{own}", "DATA_DIR": str(tmp_path), "ADMIN_TOKEN": TOKEN}

    async def write(**more):
        settings = Settings.from_env({f"PYRAFT_{name}": value for name, value in (variables | more).items()})
        async with Service(settings=settings) as app:
            await app.kv.set("key", 1)
            return await app.kv.get("key")

    with pytest.raises(SettingsError, match=r"port 0\.0\.0\.0:.*PYRAFT_SECRET.*PYRAFT_INSECURE=yes"):
        asyncio.run(write(INSECURE="no"))
    assert ALL not in listening
    assert asyncio.run(write(**{way_out: Secret.generate() if way_out == "SECRET" else "yes"})) == 1
    assert ALL in listening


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
def test_insecure_opens_ports_without_turning_tls_off_and_status_lists_them_but_passes_the_check(
    tmp_path, nodes, clients, secured, kinds
):
    tls = dict.fromkeys(secured.split(), files(tmp_path, "node-1", trustme.CA()))

    async def scenario():
        async with await Host.open(options(nodes, tls=tls.get("node"), insecure=True)) as host:
            group = await host.open_group("g", Nothing())
            await group.propose(b"x")
            async with (
                await serve_clients(group, f"{clients}:0", tls=tls.get("client"), insecure=True),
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


def test_a_hosts_list_of_unprotected_ports_omits_those_of_other_hosts():
    async def scenario():
        async with await Host.open(options(LOCAL)) as host, await Host.open(options(ALL, insecure=True)) as other:
            group = await other.open_group("g", Nothing())
            async with await serve_clients(group, f"{ALL}:0", insecure=True):
                assert [kind for kind, _ in other.open_ports] == ["node", "client"]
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
            cluster="c",
            node=1,
            data_dir=None,
            founders={1: f"node.example:{port}"},
            listen=f"{LOCAL}:{port}",
            insecure=True,
        )
        async with await Host.open(alone) as host:
            group = await host.open_group("g", Nothing())
            async with await serve_admin(host, f"{ALL}:0", token=TOKEN) as admin:
                await until(lambda: admin_urls(group))
                port = admin.address.rpartition(":")[2]
                _, said = await http(
                    "GET", f"http://{LOCAL}:{port}/-/status", headers={"Authorization": f"Bearer {TOKEN}"}
                )
        assert msgspec.json.decode(said, type=NodeState).open_ports == [OpenPort("admin", f"node.example:{port}")]

    asyncio.run(scenario())
