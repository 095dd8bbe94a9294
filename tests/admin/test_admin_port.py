"""The admin port: authentication, roles, bad requests, metrics and health checks."""

from __future__ import annotations

import asyncio
import json
import logging
import re
import ssl
from datetime import UTC, datetime

import pytest
import trustme
from admin_cluster import http, operated, patient, pyraft  # noqa: F401
from certificates import files, files_of_the_year
from generated_metrics import tables
from host_cluster import Notebook
from prometheus_client.parser import text_string_to_metric_families
from real_hosts import run

from pyraft.admin import AdminClient, RefusedError, UnavailableError, health, metrics, serve_admin, write_secret
from pyraft.host import BlockingHost, HostOptions, TlsFiles
from pyraft.processes import free_ports

TOKEN = "0123456789abcdef"


def test_serve_admin_refuses_an_unprotected_public_port_weak_tokens_and_bad_addresses(tmp_path):
    async def scenario():
        async with operated(tmp_path, size=1, serve=False) as nodes:
            host = nodes.hosts[1]
            with pytest.raises(ValueError, match="a token or TLS"):
                await serve_admin(host, "0.0.0.0:0")
            for token in ("", "short", "two words that are long"):
                with pytest.raises(ValueError, match="16 characters"):
                    await serve_admin(host, "127.0.0.1:0", token=token)
            with pytest.raises(ValueError, match="HOST:PORT"):
                await serve_admin(host, ":0")
            with pytest.raises(OSError, match="cannot open the admin port"):
                await serve_admin(host, host.address)

    run(scenario())


@pytest.mark.slow
def test_the_admin_port_works_on_a_blocking_host():
    (port,) = free_ports(1)
    with BlockingHost(
        HostOptions(cluster="test", node=1, data_dir=None, founders={1: f"127.0.0.1:{port}"})
    ) as blocking:
        server = blocking.call(serve_admin(blocking.host, "localhost:0", token=TOKEN)).result()
        blocking.open_group("main", Notebook()).propose(b"one").result()
        assert asyncio.run(pyraft("snapshot", "--admin", server.address)).code == 1

        async def snapshot():
            async with AdminClient(server.address, token=TOKEN) as client:
                return await client.snapshot()

        assert asyncio.run(snapshot()) == (1, blocking.host.groups["main"].status().snapshot_index)
        blocking.call(server.close()).result()


@pytest.mark.slow
def test_cross_origin_requests_are_refused_and_change_nothing(tmp_path):
    async def scenario():
        async with operated(tmp_path, "main", size=1) as nodes:
            server = nodes.servers[1]
            url = f"{server.url}/-/snapshot?seconds=30"
            for origin in ("http://other.example", "http://127.0.0.1:1", "null"):
                assert (await http("POST", url, headers={"Origin": origin}))[0] == 403
            rebound = {"Host": "other.example", "Origin": "http://other.example", "Sec-Fetch-Site": "same-origin"}
            assert (await http("POST", url, headers=rebound))[0] == 421
            assert (await http("GET", url))[0] == 404, "an image has no Origin"
            assert nodes.group(1).status().snapshot_index == 0
            assert (await http("POST", url, headers={"Origin": server.url}))[0] == 200

    run(scenario())


@pytest.mark.slow
def test_token_roles_are_enforced_and_a_changed_token_file_is_reread(tmp_path, monkeypatch, caplog):
    async def scenario():
        write_secret(tmp_path / "tokens", f"grafana read {TOKEN}\n".encode())
        async with operated(tmp_path, "main", size=1, serve=False) as nodes:
            url = (await nodes.serve(1, tokens=str(tmp_path / "tokens"))).url
            assert [(await http("GET", url + path))[0] for path in ("/-/health", "/", "/metrics")] == [200, 200, 401]
            done = await nodes.at(1, "status")
            assert done.code == 1
            assert "--token-file" in done.err
            monkeypatch.setenv("PYRAFT_ADMIN_TOKEN", f"{TOKEN}\n")
            assert (await nodes.at(1, "status")).code == 0
            assert "grafana has the role read" in (await nodes.at(1, "backup", tmp_path / "b")).err
            (tmp_path / "tokens").write_text(f"ann admin {TOKEN}\n")
            assert (await nodes.at(1, "backup", tmp_path / "b")).code == 0
            write_secret(tmp_path / "other", f"other-{TOKEN}".encode())
            monkeypatch.setenv("PYRAFT_ADMIN_TOKEN_FILE", str(tmp_path / "other"))
            assert "are both set" in (await nodes.at(1, "status")).err

    with caplog.at_level(logging.INFO, "pyraft.admin"):
        run(scenario())
    assert "ann at 127.0.0.1 asks: POST /-/backup" in caplog.text
    assert TOKEN not in caplog.text


@pytest.mark.slow
def test_only_admin_certificates_are_accepted_and_renewed_tls_files_are_reloaded(tmp_path):
    async def ask(server, tls):
        async with AdminClient(server.address, authority=tls.authority, certificate=tls.certificate, key=tls.key) as it:
            return await it.snapshot()

    async def scenario():
        authority = trustme.CA()
        both = TlsFiles(tmp_path / "both", tmp_path / "both", tmp_path / "node-1.ca")
        authority.issue_cert("admin", "node-2").private_key_and_cert_chain_pem.write_to_path(both.key)
        async with operated(tmp_path, "main", size=1, serve=False) as nodes:
            server = await nodes.serve(1, tls=files(tmp_path, "node-1", authority), token=TOKEN)
            for tls in (files(tmp_path, "node-2", authority), files(tmp_path, "client", authority), both):
                with pytest.raises(RefusedError, match="administrator's"):
                    await ask(server, tls)
            with pytest.raises(UnavailableError):
                await ask(server, files(tmp_path, "admin", trustme.CA(), trusted=authority))
            admin = files(tmp_path, "admin", authority)
            assert await ask(server, admin)
            assert (await nodes.at(1, "status", "--ca-file", admin.authority)).code == 1
            assert "--ca-file" in (await nodes.at(1, "status")).err
            assert "--ca-file" in (await pyraft("status", "--admin", server.url)).err
            browser = admin.context(is_server=False)
            page = {"Origin": "https://other.example"}
            assert (await http("POST", f"{server.url}/-/snapshot", headers=page, ssl=browser))[0] == 403
            async with AdminClient(server.address, authority=admin.authority, token=TOKEN) as client:
                assert await client.snapshot()
            files(tmp_path, "node-1", new := trustme.CA())
            assert await ask(server, files(tmp_path, "admin", new))

    run(scenario())


def test_admin_client_does_not_send_its_token_to_a_server_that_presents_a_client_certificate(tmp_path):
    async def scenario():
        tls, heard = files(tmp_path, "client", trustme.CA()), asyncio.Queue()

        async def listen(reader, writer):
            heard.put_nowait(await reader.read(1000))
            writer.close()

        context = tls.context(is_server=True)
        context.verify_mode = ssl.CERT_NONE
        (port,) = free_ports(1)
        async with (
            await asyncio.start_server(listen, "127.0.0.1", port, ssl=context),
            AdminClient(f"127.0.0.1:{port}", authority=tls.authority, token=TOKEN) as client,
        ):
            with pytest.raises(RefusedError, match="got one for client"):
                await client.status()
            assert await heard.get() == b""

    run(scenario())


def test_an_oversized_body_gets_413_with_the_limit_and_an_aborted_one_logs_no_error(tmp_path, caplog):
    async def scenario():
        async with operated(tmp_path, "main", size=1) as nodes:
            server = nodes.servers[1]
            reader, writer = await asyncio.open_connection(*server.address.split(":"))
            writer.write(b"PATCH /-/members HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n")
            assert b" 100 " in await reader.readline()
            writer.close()
            status, text = await http("PATCH", f"{server.url}/-/members", data=b" " * 100_000)
            assert (status, json.loads(text)["error"]) == (413, "the body is too large; the limit is 65536 bytes")

    run(scenario())
    assert [one.getMessage() for one in caplog.records if one.exc_info] == []


@pytest.mark.slow
def test_bad_requests_get_a_json_error_and_excess_idle_connections_are_closed(tmp_path, caplog):
    async def scenario():
        async with operated(tmp_path, "main", size=1) as nodes:
            server = nodes.servers[1]
            for method, path, body, expected in [
                ("POST", "/-/snapshot?gruop=main", None, 400),
                ("POST", "/-/snapshot?group=a&group=main", None, 400),
                ("POST", "/-/snapshot?seconds=nan", None, 400),
                ("POST", "/-/snapshot?group=%ff%0a", None, 404),
                ("POST", "/-/transfer?to=-1", None, 400),
                ("PATCH", "/-/members", b"\xff", 400),
                ("PATCH", "/-/members", b'{"version": 1, "add": {"x": 1}}', 400),
                ("PATCH", "/-/members", b'{"version": 1, "add": {"-2": "127.0.0.1:1"}}', 409),
                ("PATCH", "/-/members", b" " * 100_000, 413),
                ("DELETE", "/-/status", None, 404),
            ]:
                status, text = await http(method, server.url + path, data=body)
                assert status == expected, text
                assert json.loads(text).keys() == {"error", "code"}
            host, port = server.address.split(":")
            idle = [await asyncio.open_connection(host, port) for _ in range(140)]
            assert await idle[0][0].read() == b""
            idle[-1][1].write(b"\x16\x03\x01 no HTTP\r\n\r\n")
            assert b" 400 " in await idle[-1][0].read()
            assert (await http("GET", f"{server.url}/-/health"))[0] == 200
            for _, writer in idle:
                writer.close()

    run(scenario())
    assert [one.getMessage() for one in caplog.records if one.exc_info] == []


@pytest.mark.slow
def test_an_interrupted_backup_leaves_the_existing_file_intact(tmp_path, monkeypatch):
    async def scenario():
        async with operated(tmp_path / "nodes", "main", size=1) as nodes:
            whole = nodes.group(1).backup

            async def broken(**more):
                yield b"".join([piece async for piece in whole(**more)])[:-1]
                raise OSError("the disk has failed")

            monkeypatch.setattr(nodes.group(1), "backup", broken)
            (tmp_path / "b").write_bytes(b"of yesterday")
            assert (await nodes.at(1, "backup", tmp_path / "b")).code == 3
            assert [path.read_bytes() for path in tmp_path.glob("b*")] == [b"of yesterday"]

    run(scenario())


async def scrape(server):
    return {one.name: one for one in text_string_to_metric_families((await http("GET", f"{server.url}/metrics"))[1])}


@pytest.mark.slow
def test_per_group_metrics_are_dropped_above_the_group_limit(tmp_path, monkeypatch):
    async def scenario():
        async with operated(tmp_path, "a", 'b "c"', size=1) as nodes:
            await nodes.group(1, "a").read()
            await nodes.group(1, "a").snapshot()
            found = await scrape(nodes.servers[1])
            made = {one.labels["group"]: one.value for one in found["pyraft_snapshots_made"].samples}
            assert made == {"a": 1, 'b "c"': 0}
            assert found["pyraft_elections_won"].samples[0].value == 1
            monkeypatch.setattr(metrics, "MAX_GROUPS", 1)
            fewer = await scrape(nodes.servers[1])
            assert "pyraft_term" not in fewer
            assert fewer["pyraft_groups_led"].samples[0].value == 2
            served = {name + "_total" * (one.type == "counter") for name, one in found.items() if "pyraft" in name}
            assert served == set(re.findall(r"\| `(pyraft_(?!service_)\w+)", tables()))

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("most_reads", [0, pytest.param(16, marks=pytest.mark.long)], ids=["many groups", "few"])
def test_a_node_without_a_quorum_is_alive_and_not_ready(tmp_path, monkeypatch, most_reads):
    async def scenario():
        async with operated(tmp_path, "main", size=2) as nodes:
            url = nodes.servers[1].url
            while (await http("GET", f"{url}/-/ready"))[0] != 200:
                await asyncio.sleep(0.05)
            await nodes.stop(2)
            while (answer := await http("GET", f"{url}/-/ready"))[0] == 200:
                await asyncio.sleep(0.05)
            assert json.loads(answer[1])["reason"].startswith("group main: ")
            assert (await http("GET", f"{url}/-/health"))[0] == 200
            nodes.hosts[1].fail(OSError("the disk has failed"))
            assert (await http("GET", f"{url}/-/health"))[0] == 503
            assert "node 1 has failed" in (await nodes.at(1, "status")).out

    monkeypatch.setattr(health, "_MAX_READS", most_reads)
    run(scenario())


@pytest.mark.slow
def test_deleting_the_last_token_revokes_it(tmp_path):
    async def scenario():
        (file := tmp_path / "tokens").write_text(f"ann admin {TOKEN}")
        file.chmod(0o600)
        async with operated(tmp_path, "main", size=1, serve=False) as nodes:
            server = await nodes.serve(1, tokens=file)
            async with AdminClient(server.address, token=TOKEN) as client:
                await client.status()
                file.write_text("# nobody")
                with pytest.raises(RefusedError):
                    await client.status()
            assert (await http("GET", f"{server.url}/-/status"))[0] == 401

    run(scenario())


@pytest.mark.slow
def test_the_client_says_to_renew_an_expired_certificate_of_the_port(tmp_path):
    async def scenario():
        tls = files_of_the_year(tmp_path, "node-1", trustme.CA(), 2020)
        async with operated(tmp_path, size=1, serve=False) as nodes:
            server = await nodes.serve(1, tls=tls, token=TOKEN)
            async with AdminClient(server.address, token=TOKEN, authority=tls.authority) as client:
                with pytest.raises(RefusedError, match=r"is not trusted: .*renew"):
                    await client.status()

    run(scenario())


@pytest.mark.parametrize(("year", "warnings"), [(1999, 1), (2020, 1), (2049, 0), (2060, 0)])
def test_an_expired_certificate_is_logged_once(tmp_path, caplog, year, warnings):
    authority, file = trustme.CA(), tmp_path / "node.pem"
    times = {"not_before": datetime(1990, 1, 1, tzinfo=UTC), "not_after": datetime(year, 2, 3, tzinfo=UTC)}
    authority.issue_cert("node-1", **times).private_key_and_cert_chain_pem.write_to_path(file)
    authority.cert_pem.write_to_path(tmp_path / "ca")
    for is_server in (True, False):
        TlsFiles(file, file, tmp_path / "ca").context(is_server)
    assert caplog.text.count(f"has expired on {year}-02-03") == warnings
