"""Requests and connections to a host and its admin port leave no reference cycles. The tests use real sockets."""

import asyncio
from contextlib import suppress

import aiohttp
import pytest
from garbage import fails, our_cycles
from real_hosts import cluster, run

from pyraft.admin import AdminClient, AdminError, serve_admin
from pyraft.host import (
    ChangeRefusedError,
    Client,
    NotLeaderError,
    NotServedError,
    Secret,
    TermChangedError,
    serve_clients,
)
from pyraft.processes import free_ports
from pyraft.service import Service, Settings


async def say(address, data):
    """Connect, send `data`, and hang up."""
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, port)
    writer.write(data)
    writer.write_eof()
    with suppress(ConnectionError):
        await reader.read()
    writer.close()


def refuse(data):
    if data == b"bad":
        raise ValueError("refused")
    if data == b"bug":
        raise KeyError
    return b""


@pytest.mark.long
def test_group_calls_and_client_connections_leave_no_reference_cycles(tmp_path):
    async def ask(address, request, **options):
        async with Client([address], **options) as client:
            await request(client)

    async def main():
        secret, wrong = Secret(Secret.generate()), Secret(Secret.generate())
        async with cluster(tmp_path, "main") as hosts:
            id = await hosts.leader()
            leader, follower = hosts.group(id), hosts.group(id % 3 + 1)
            server = await serve_clients(leader, "127.0.0.1:0", query=refuse, check=refuse)
            secure = await serve_clients(leader, "127.0.0.1:0", query=refuse, tls=secret.for_node(id))
            server.add_local("local", refuse)
            port, peers, closed = server.address, hosts.hosts[id].address, f"127.0.0.1:{free_ports(1)[0]}"

            def not_served(client):
                return fails(NotServedError, client.read())

            requests = {
                "proposal": lambda: follower.propose(b"1"),
                "proposals": lambda: follower.propose_all([b"1", b"2"]),
                "read": follower.read,
                "session": follower.register_client,
                "snapshot": leader.snapshot,
                "old term": lambda: fails(TermChangedError, leader.propose(b"1", term=999)),
                "proposals of an old term": lambda: fails(NotServedError, leader.propose_all([b"1", b"2"], term=999)),
                "not the leader": lambda: fails(NotLeaderError, follower.propose(b"1", forward=False)),
                "refused change": lambda: fails(ChangeRefusedError, follower.change(remove=[1, 2, 3])),
                "refused transfer": lambda: fails(ChangeRefusedError, follower.transfer(9)),
                "client that proposes": lambda: ask(port, lambda client: client.propose(b"1")),
                "client that reads": lambda: ask(port, Client.read),
                "local client": lambda: ask(port, Client.read, group="local"),
                "refused proposal": lambda: ask(port, lambda client: fails(ValueError, client.propose(b"bad"))),
                "check that fails": lambda: ask(port, lambda client: fails(ValueError, client.propose(b"bug"))),
                "query that fails": lambda: ask(port, lambda client: fails(ValueError, client.read(b"bug"))),
                "unknown group": lambda: ask(port, not_served, group="other", seconds=0.01),
                "closed port": lambda: ask(closed, not_served, seconds=0.01),
                "client at the port for nodes": lambda: ask(peers, not_served, seconds=0.01),
                "probe of the port for clients": lambda: say(port, b""),
                "probe of the port for nodes": lambda: say(peers, b""),
                "HTTP at the port for clients": lambda: say(port, b"GET / HTTP/1.1\r\n\r\n"),
                "HTTP at the port for nodes": lambda: say(peers, b"GET / HTTP/1.1\r\n\r\n"),
                "client with TLS": lambda: ask(secure.address, Client.read, tls=secret),
                "client with a wrong secret": lambda: ask(secure.address, not_served, tls=wrong, seconds=0.01),
                "client without TLS": lambda: ask(secure.address, not_served, seconds=0.01),
                "probe of a port with TLS": lambda: say(secure.address, b""),
            }
            async with server, secure:
                assert await our_cycles(requests, settle=0.01) == {}

    run(main())


@pytest.mark.slow
def test_admin_requests_leave_no_reference_cycles(tmp_path):
    async def main():
        async with (
            cluster(tmp_path, "main", size=1) as hosts,
            await serve_admin(hosts.hosts[1], "127.0.0.1:0") as server,
            aiohttp.ClientSession() as session,
            AdminClient([server.address]) as admin,
            AdminClient([f"127.0.0.1:{free_ports(1)[0]}"]) as lost,
        ):
            await hosts.leader()
            backups = (tmp_path / f"backup-{number}" for number in range(9))

            def http(status, path, method="GET", **more):
                async def ask():
                    async with session.request(method, server.url + path, **more) as response:
                        assert response.status == status, await response.text()
                        await response.read()

                return ask

            paths = ("/", "/-/health", "/-/ready", "/metrics", "/-/status", "/-/overview", "/-/members")
            requests = {
                **{path: http(200, path) for path in paths},
                "unknown path": http(404, "/none"),
                "unknown group": http(404, "/-/members?group=none"),
                "wrong body": http(400, "/-/members", "PATCH", data=b"{"),
                "other origin": http(403, "/-/snapshot", "POST", headers={"Origin": "null"}),
                "probe that connects": lambda: say(server.address, b""),
                "probe with a connection of its own": http(200, "/-/ready", headers={"Connection": "close"}),
                "no HTTP": lambda: say(server.address, b"\0\r\n\r\n"),
                "status": admin.status,
                "snapshot": admin.snapshot,
                "backup": lambda: admin.backup(next(backups)),
                "refused change": lambda: fails(AdminError, admin.change(remove=[1])),
                "refused transfer": lambda: fails(AdminError, admin.transfer(9)),
                "refused upgrade": lambda: fails(AdminError, admin.upgrade()),
                "closed port": lambda: fails(AdminError, lost.status()),
            }
            assert await our_cycles(requests, settle=0.01) == {}

    run(main())


@pytest.mark.slow
def test_listing_a_services_keys_locks_and_jobs_leaves_no_reference_cycles(tmp_path):
    async def main():
        anywhere = dict.fromkeys(("listen", "client_listen", "admin_listen"), "127.0.0.1:0")
        app = Service(settings=Settings(data_dir=tmp_path, tick_seconds=0.02, **anywhere))
        node = await app.start()
        try:
            await app.kv.set("key", 1)
            async with AdminClient([node.admin_address]) as admin, app.lock("a"), app.turn("job"):
                requests = {"keys": admin.keys, "locks": admin.locks, "jobs": admin.jobs, "status": admin.status}
                assert await our_cycles(requests) == {}
        finally:
            await app.stop()

    run(main())
