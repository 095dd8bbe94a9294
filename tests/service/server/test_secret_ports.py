"""Authentication at the node, client and admin ports of a service that has a secret."""

import asyncio
import os
import ssl
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager

import aiohttp
import pytest
import trustme
from real_hosts import cluster, free_addresses, run
from waiting import until

from pyraft.admin import AdminClient, AdminError, serve_admin
from pyraft.host import Client, Credential, NotServedError, Secret, TlsFiles, serve_clients
from pyraft.service import AsyncClient, Service, Settings

TEXT = Secret.generate()
SECRET = Secret(TEXT)


def settings_of(directory, secret, **variables):
    variables = {"SECRET": secret, "DATA_DIR": directory, "TICK_SECONDS": 0.02, **variables}
    return Settings.from_env({f"PYRAFT_{name}": str(value) for name, value in variables.items()})


@asynccontextmanager
async def one_node(directory, **variables):
    ports = dict(zip(("LISTEN", "CLIENT_LISTEN", "ADMIN_LISTEN"), free_addresses(3), strict=True))
    settings = settings_of(directory / "1", TEXT, **ports, **variables)
    async with Service(settings=settings) as service:
        await service.kv.set("key", 1)
        yield service, settings


@pytest.fixture
def worker_files(tmp_path):
    """The credential as plain files, which no check of its own keeps from opening a port."""
    file = tmp_path / "credential"
    file.write_text(SECRET.credential())
    return TlsFiles(file, file, file)


async def answer(method, address, path, context, **more):
    url = f"https://{address}{path}"
    async with aiohttp.ClientSession() as session, session.request(method, url, ssl=context, **more) as response:
        return response.status


WORKERS = """
import asyncio, os, sys
from pathlib import Path
from pyraft.host import Credential, Secret, TlsFiles
from pyraft.service import AsyncClient, connect

address, secret, *credentials = sys.argv[1:]
files = [credentials[1]] * 3
kinds = [Secret.from_file(secret).for_client(), Credential.from_file(credentials[0]), TlsFiles(*files)]
blocking = [connect(None, address, tls=tls) for tls in kinds]
clients = [AsyncClient(None, address, tls=tls) for tls in kinds]

async def read():
    return [await client.kv.get("key") for client in clients]

first_loop = asyncio.new_event_loop()
print(first_loop.run_until_complete(read()), flush=True)
for spoil in (lambda path: path.write_text(""), Path.unlink):
    for path in (secret, *credentials):
        spoil(Path(path))
    if not (child := os.fork()):
        print([client.kv.get("key") for client in blocking], flush=True)
        os._exit(0)
    os.waitpid(child, 0)
print(asyncio.run(read()), flush=True)
"""


@pytest.mark.slow
def test_forked_workers_and_new_event_loops_keep_the_last_valid_tls_files(tmp_path):
    texts = {tmp_path / "secret": TEXT, tmp_path / "credential": SECRET.credential()}
    texts[tmp_path / "pem"] = SECRET.credential()
    for path, text in texts.items():
        path.touch(0o600)
        path.write_text(text)

    async def scenario():
        async with one_node(tmp_path) as (_, settings):
            command = [sys.executable, "-c", WORKERS, settings.client_listen, *texts]
            done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=60)
        assert done.stdout == "[1, 1, 1]\n" * 4, done.stderr
        assert "the old ones stay in use" in done.stderr

    run(scenario())


@pytest.mark.slow
def test_a_client_credential_allows_calls_but_neither_administration_nor_joining(tmp_path, worker_files, caplog):
    async def scenario():
        async with one_node(tmp_path) as (_, settings):
            for tls in (Credential(SECRET.credential()), worker_files, SECRET):
                async with AsyncClient(None, settings.client_listen, tls=tls) as client:
                    assert await client.kv.get("key") == 1
            for request in ("GET /-/status", "GET /-/keys", "POST /-/backup", "PATCH /-/members", "GET /metrics"):
                method, path = request.split()
                assert await answer(method, settings.admin_listen, path, worker_files.context(False)) == 403
            joiner = Settings(
                node=2, data_dir=tmp_path / "2", listen=free_addresses(1)[0], join=[settings.listen], tls=worker_files
            )
            async with Service(settings=joiner), AdminClient(settings.admin_listen, tls=SECRET) as admin:
                await until(lambda: "expected a certificate for node-2" in caplog.text)
                assert [node.id for node in (await admin.status()).nodes] == [1]
                assert (await admin.backup(tmp_path / "backup")).voters == (1,)

    run(scenario())


@pytest.mark.slow
def test_a_client_credential_cannot_pose_as_a_node_at_any_port(tmp_path, worker_files, caplog):
    async def scenario():
        async with cluster(tmp_path, "main", size=1, spare=1, tls=worker_files) as nodes, AsyncExitStack() as stack:
            port = await serve_clients(nodes.group(1), "127.0.0.1:0", tls=worker_files)
            stack.push_async_callback(port.close)
            admin = await serve_admin(nodes.hosts[1], "127.0.0.1:0", tls=worker_files)
            stack.push_async_callback(admin.close)
            for tls in (SECRET, worker_files):
                async with Client([port.address], tls=tls, seconds=0.3) as client:
                    with pytest.raises(NotServedError):
                        await client.propose(b"write")
                    await until(lambda client=client: "purpose" in client.problem)
            async with AdminClient(admin.address, tls=SECRET) as client:
                with pytest.raises(AdminError, match="not trusted"):
                    await client.status()
            joiner = await nodes.start(2, "main", tls=SECRET)
            await until(lambda: "purpose" in caplog.text)
            assert joiner.reachable() == {2}

    run(scenario())


@pytest.mark.slow
def test_without_the_secret_only_health_readiness_and_the_dashboard_page_are_served(tmp_path, caplog):
    async def scenario():
        async with one_node(tmp_path, ADMIN_TOKEN="t" * 32) as (_, settings):
            context, port = ssl.create_default_context(cadata=SECRET.authority_pem()), settings.admin_listen
            expected = dict.fromkeys(("/", "/-/health", "/-/ready"), 200)
            expected |= dict.fromkeys(("/metrics", "/-/status", "/-/overview", "/-/keys", "/-/members"), 401)
            assert {
                one: await answer("GET", port, one, context, server_hostname="pyraft") for one in expected
            } == expected
            assert await answer("POST", port, "/-/backup", False) == 401
            as_prometheus = {"server_hostname": "pyraft", "headers": {"Authorization": f"Bearer {'t' * 32}"}}
            assert await answer("GET", port, "/metrics", context, **as_prometheus) == 200

            stranger = Secret(f"{Secret.generate()},{TEXT}")  # it trusts the node, so the node has to refuse it
            with pytest.raises(aiohttp.ClientError):
                await answer("GET", port, "/-/status", stranger.for_admin().context(False))
            for tls in (None, stranger):
                async with AsyncClient(None, settings.client_listen, tls=tls, seconds=0.3) as client:
                    with pytest.raises(NotServedError):
                        await client.kv.get("key")
            for tls, words in ((None, "does not speak TLS"), (stranger.for_node(2), "not from this cluster's")):
                caplog.clear()
                place = {"data_dir": tmp_path / words, "listen": free_addresses(1)[0], "join": [settings.listen]}
                async with Service(settings=Settings(node=2, tls=tls, **place)):
                    await until(lambda words=words: words in caplog.text)
            async with AdminClient(port, tls=SECRET) as admin:
                assert [node.id for node in (await admin.status()).nodes] == [1]

    run(scenario())


@pytest.mark.slow
def test_the_admin_overview_reaches_the_other_nodes_of_a_host_with_a_secret(tmp_path):
    async def scenario():
        async with cluster(tmp_path, "main", size=2, tls=SECRET) as nodes, AsyncExitStack() as stack:
            for host in nodes.hosts.values():
                admin = await serve_admin(host, "127.0.0.1:0", tls=host.options.tls, token="t" * 32)
                stack.push_async_callback(admin.close)
            session = await stack.enter_async_context(aiohttp.ClientSession())
            while True:
                headers = {"Authorization": f"Bearer {'t' * 32}"}
                async with session.get(f"{admin.url}/-/overview?all=true", ssl=False, headers=headers) as response:
                    members = (await response.json())["members"]
                if ["commit" in (member["node"] or {}) for member in members] == [True, True]:
                    break
                await asyncio.sleep(0.1)

    run(scenario(), seconds=20)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "node_name", "is_trusted"),
    [
        ("node-5", "node-{id}", True),
        ("127.0.0.1", "node-{id}", True),
        ("raft5.example", "raft{id}.example", True),
        ("any", "", True),
        ("worker", "node-{id}", False),
        ("node-5.example", "node-{id}", False),
    ],
)
def test_a_client_with_tls_files_trusts_only_certificates_that_match_node_name_or_the_servers_address(
    tmp_path, name, node_name, is_trusted
):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "authority")

    def files(name, node_name=""):
        authority.issue_cert(name).private_key_and_cert_chain_pem.write_to_path(tmp_path / name)
        return TlsFiles(tmp_path / name, tmp_path / name, tmp_path / "authority", node_name)

    async def scenario():
        async with cluster(tmp_path, "main", size=1) as nodes:
            port = await serve_clients(nodes.group(1), "127.0.0.1:0", tls=files(name))
            async with Client([port.address], tls=files("caller", node_name)) as client:
                written = client.propose(b"write")
                await until(lambda: written.done() or f"got one for {name}" in client.problem)
                assert written.done() == is_trusted
            assert (written.exception() is None) == is_trusted
            await port.close()

    run(scenario())


@pytest.mark.long
def test_no_call_fails_while_the_secret_is_rotated(tmp_path):
    old, new = TEXT, Secret.generate()
    addresses = free_addresses(6)
    peers, ports = dict(enumerate(addresses[:3], 1)), dict(enumerate(addresses[3:], 1))
    founders = ",".join(f"{id}={address}" for id, address in peers.items())
    file, services, acknowledged = tmp_path / "credential", {}, []

    def give_workers(secret):
        file.touch(0o600)
        file.write_text(Secret(secret).credential())

    async def start(id, secret):
        settings = settings_of(tmp_path / str(id), secret, NODE=id, FOUNDERS=founders, CLIENT_LISTEN=ports[id])
        services[id] = await Service(settings=settings).start()

    async def restart_all(secret):
        for id in peers:
            await services.pop(id).stop()
            await start(id, secret)
            await services[id].kv.get("last")
            before = len(acknowledged)
            await until(lambda before=before: len(acknowledged) > before + 2)

    async def call(client):
        while True:
            await client.kv.set(f"key{len(acknowledged)}", 1)
            acknowledged.append(len(acknowledged))
            await asyncio.sleep(0.005)

    async def scenario():
        give_workers(old)
        revoked = Credential(Secret(f"{old},{new}").credential())
        try:
            for id in peers:
                await start(id, old)
            async with AsyncClient(None, list(ports.values()), tls=Credential.from_file(file)) as client:
                async with asyncio.TaskGroup() as tasks:
                    calls = tasks.create_task(call(client))
                    await restart_all(f"{old},{new}")
                    give_workers(f"{new},{old}")
                    await restart_all(f"{new},{old}")
                    await restart_all(new)
                    calls.cancel()
                assert set(await asyncio.gather(*(client.kv.get(f"key{one}") for one in acknowledged))) == {1}
            async with AsyncClient(None, list(ports.values()), tls=revoked, seconds=0.3) as client:
                with pytest.raises(NotServedError):
                    await client.kv.get("key0")
        finally:
            await asyncio.gather(*(service.stop() for service in services.values()))

    run(scenario())


LATE_PATCH = """
import sys
from pyraft.host import TlsFiles
from pyraft.service import connect

address, pem = sys.argv[1:]
from gevent import monkey
monkey.patch_all()
with connect(None, address, tls=TlsFiles(pem, pem, pem)) as client:
    client.kv.set("key", 2)
"""


@pytest.mark.slow
def test_tls_files_work_if_gevent_patches_after_the_import(tmp_path):
    pytest.importorskip("gevent")
    (pem := tmp_path / "pem").touch(0o600)
    pem.write_text(SECRET.credential())

    async def scenario():
        async with one_node(tmp_path) as (service, settings):
            command = [sys.executable, "-W", "ignore", "-c", LATE_PATCH, settings.client_listen, pem]
            await asyncio.to_thread(subprocess.run, command, check=True, timeout=50)
            assert await service.kv.get("key") == 2

    run(scenario())


FORKING = """
import os, pyraft.service
client = pyraft.service.connect()
assert client.kv.get("key") == 1
if not (child := os.fork()):
    client.kv.set("key", 2)
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0 and client.kv.get("key") == 2
"""


@pytest.mark.slow
def test_a_credential_works_after_a_fork(tmp_path):
    async def scenario():
        async with one_node(tmp_path) as (service, settings):
            variables = {"PYRAFT_CREDENTIAL": SECRET.credential(), "PYRAFT_ADDRESSES": settings.client_listen}
            command = [sys.executable, "-W", "ignore", "-c", FORKING]
            await asyncio.to_thread(subprocess.run, command, env=os.environ | variables, check=True, timeout=50)
            assert await service.kv.get("key") == 2

    run(scenario())
