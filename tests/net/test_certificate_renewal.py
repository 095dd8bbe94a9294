"""Certificates that are replaced while nodes and clients run."""

from __future__ import annotations

import asyncio
import logging
import os
import ssl

import pytest
import trustme
from certificates import files
from real_hosts import Cluster, run

from pyraft.host import Client, TlsFiles, serve_clients


async def shown(address, tls):
    """The serial number of the certificate at a port."""
    host, port = address.split(":")
    _, writer = await asyncio.open_connection(host, int(port), ssl=tls.context(is_server=False))
    number = writer.get_extra_info("peercert")["serialNumber"]
    writer.transport.abort()
    return number


@pytest.mark.slow
def test_nodes_and_clients_switch_to_a_new_ca_without_a_restart(tmp_path):
    async def scenario():
        old, new = trustme.CA(), trustme.CA()
        nodes = Cluster(tmp_path, 2)
        try:
            for id in (1, 2):
                await nodes.start(id, "main", tls=files(tmp_path, f"node-{id}", old))
            await nodes.leader()
            server = await serve_clients(nodes.group(1), "127.0.0.1:0", tls=files(tmp_path, "node-9", old))
            async with Client([server.address], tls=files(tmp_path, "client", old)) as client:
                await nodes.stop(2)
                for name in ("node-1", "node-9", "client"):
                    files(tmp_path, name, new)
                # Node 2 now trusts only the new CA, so node 1 must have reloaded both its certificate and its CA.
                await nodes.start(2, "main", tls=files(tmp_path, "node-2", new))
                await nodes.group(1).propose(b"between nodes")
                await nodes.group(1).transfer(1, seconds=30)
                await client.propose(b"from the client")
            await server.close()
        finally:
            await nodes.close()

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["other key", "half", "empty", "missing"])
def test_an_unusable_new_certificate_keeps_the_old_one_in_use_and_warns_once(tmp_path, caplog, fault):
    async def scenario():
        authority = trustme.CA()
        tls, asking = files(tmp_path, "node-1", authority), files(tmp_path, "client", authority)
        renewed = authority.issue_cert("node-1")
        whole = renewed.cert_chain_pems[0].bytes()
        nodes = Cluster(tmp_path, 1)
        try:
            await nodes.start(1, "main", tls=tls)
            server = await serve_clients(nodes.group(1), "127.0.0.1:0", tls=tls)
            ports = (server.address, nodes.addresses[1]) * 2
            first = await shown(server.address, asking)
            tls.certificate.unlink()
            if fault != "missing":
                tls.certificate.write_bytes({"other key": whole, "half": whole[:300], "empty": b""}[fault])
            assert {await shown(port, asking) for port in ports} == {first}
            tls.certificate.write_bytes(whole)
            renewed.private_key_pem.write_to_path(tls.key)
            (second,) = {await shown(port, asking) for port in ports}
            assert second != first
            await server.close()
        finally:
            await nodes.close()

    with caplog.at_level(logging.INFO, "pyraft.host"):
        run(scenario())
    warning, news = [one.getMessage() for one in caplog.records if one.module == "pem_files"]
    assert "the old ones stay in use" in warning
    assert "node-1.pem" in warning
    assert news.startswith("using the new ")


def test_tls_context_with_a_key_from_a_pipe_stays_usable_after_the_pipe_is_closed(tmp_path):
    tls = files(tmp_path, "node-1", trustme.CA())
    reading, writing = os.pipe()
    os.write(writing, tls.key.read_bytes())
    os.close(writing)
    context = TlsFiles(tls.certificate, f"/dev/fd/{reading}", tls.authority).renewing_context(is_server=True)
    os.close(reading)
    tls.certificate.write_bytes(b"")
    assert context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True).server_side
