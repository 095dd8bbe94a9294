"""Mutual TLS between nodes."""

from __future__ import annotations

import asyncio
import logging
import ssl
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme
from certificates import files, files_of_the_year
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from transport_hosts import Host, heartbeat, run, running, stranger, until

from pyraft.net.connection import Connection
from pyraft.net.limits import Limits
from pyraft.net.refusal import Refusal
from pyraft.net.tls import TlsFiles


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.mark.slow
def test_messages_and_snapshots_travel_encrypted(tmp_path: Path, authority: trustme.CA) -> None:
    async def test() -> None:
        one = Host(1, tls=files(tmp_path, "node-1", authority))
        two = Host(2, tls=files(tmp_path, "node-2", authority))
        async with running(one, two):
            one.meet(2, two.address)
            two.meet(1, one.address)
            snapshot = one.snap(2, 3 * 2**20)
            one.send(0, snapshot)
            await until(lambda: one.snapshots == [(0, 2, True)])
            await until(lambda: one.connected(2) and two.connected(1))
            two.send(0, heartbeat(2, 1))
            await until(lambda: one.received == [(0, heartbeat(2, 1))])
            assert two.received == [(0, snapshot)]
            await until(lambda: ["node-2"] in [each.certificate_names for each in one.transport._open_ones])

    run(test())


@pytest.mark.slow
def test_a_certificate_of_another_authority_is_refused(
    tmp_path: Path, authority: trustme.CA, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        one = Host(1, tls=files(tmp_path, "node-1", authority))
        two = Host(2, tls=files(tmp_path, "node-2", trustme.CA(), trusted=authority))
        async with running(one, two):
            one.meet(2, two.address)  # one sees the wrong certificate of two
            two.meet(1, one.address)  # two shows it
            await until(lambda: "its certificate is not from this cluster's CA" in one.problem(2))
            await until(lambda: "it may not trust the certificate of this node" in two.problem(1))
            await asyncio.sleep(0.5)  # several attempts
            assert not one.connected(2)
            assert not two.connected(1)
            assert one.received == two.received == []

    run(test())
    texts = [record.getMessage() for record in caplog.records]
    assert len(texts) == len(set(texts)), "each is said once"
    assert any("could not be established" in text and "its certificate is not from" in text for text in texts)
    assert all(record.exc_info is None for record in caplog.records)


def wait_for_refusal(own: TlsFiles, other: TlsFiles, words: str) -> None:
    """Let node 1 call node 2 until it reports a problem that has `words`."""

    async def test() -> None:
        one, two = Host(1, tls=own), Host(2, tls=other)
        async with running(one, two):
            one.meet(2, two.address)
            await until(lambda: words in one.problem(2))

    run(test())


@pytest.mark.parametrize(
    ("year", "is_foreign", "words"),
    [
        (2020, False, "has expired: renew it"),
        (2200, False, "is not valid yet: compare the clocks"),
        (2020, True, "not from this cluster's CA"),
    ],
)
def test_a_certificate_of_another_time_is_called_foreign_only_if_it_is(
    tmp_path: Path, authority: trustme.CA, year: int, is_foreign: bool, words: str
) -> None:
    other = files_of_the_year(tmp_path, "node-2", trustme.CA() if is_foreign else authority, year)
    wait_for_refusal(files(tmp_path, "node-1", authority), other, words)


def test_the_error_for_an_expired_authority_says_to_renew(tmp_path: Path, authority: trustme.CA) -> None:
    valid = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
    key = serialization.load_pem_private_key(authority.private_key_pem.bytes(), None)
    dates = (datetime(year, 1, 1, tzinfo=UTC) for year in (2020, 2021))
    builder = x509.CertificateBuilder(valid.issuer, valid.subject, valid.public_key(), 1, *dates, [*valid.extensions])
    own = files(tmp_path, "node-1", authority)
    own.authority.write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    wait_for_refusal(own, files(tmp_path, "node-2", authority), "renew")


@pytest.mark.parametrize("is_called", [True, False], ids=["called", "calls"])
def test_a_tls_node_and_a_plaintext_node_both_log_the_mismatch(
    is_called: bool, tmp_path: Path, authority: trustme.CA, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        one, plain = Host(1, tls=files(tmp_path, "node-1", authority)), Host(2)
        async with running(one, plain):
            caller, called = (one, plain) if is_called else (plain, one)
            caller.meet(called.id, called.address)
            await until(lambda: caller.problem(called.id) not in ("", "not tried yet"))
            await until(lambda: "127.0.0.1" in caplog.text and len(caplog.records) >= 2)

    run(test())
    says = (
        ("does not speak TLS", "TLS, which this node does not use")
        if is_called
        else ("may expect TLS", "down behind a proxy", "not speak TLS")
    )
    assert all(text in caplog.text for text in says)


@pytest.mark.parametrize("is_called", [True, False], ids=["called", "calls"])
def test_a_node_that_presents_the_certificate_of_another_node_is_refused(
    is_called: bool, tmp_path: Path, authority: trustme.CA, caplog: pytest.LogCaptureFixture
) -> None:
    async def test() -> None:
        one = Host(1, tls=files(tmp_path, "node-1", authority))
        thief = Host(2, tls=files(tmp_path, "node-3", authority))
        async with running(one, thief):
            caller, called = (one, thief) if is_called else (thief, one)
            caller.meet(called.id, called.address)
            for host in (one, thief):
                await until(lambda host=host: host.transport.refusals[Refusal.OTHER_CERTIFICATE] > 0)  # type: ignore[misc]
            assert one.nodes.get(2) is None or not one.nodes.get(2).incarnation  # type: ignore[union-attr]
            assert not one.connected(2)

    run(test())
    assert "expected a certificate for node-2 from node 2, got one for 'node-3'" in caplog.text


def test_certificate_names_remain_available_after_the_peer_disconnects(tmp_path: Path, authority: trustme.CA) -> None:
    """A node checks each peer's handshake message against the names in that peer's TLS certificate. A peer may
    disconnect before the node gets to this check. The names must therefore still be available after a connection has
    ended.
    """

    async def test() -> None:
        one, two = (files(tmp_path, name, authority) for name in ("node-1", "node-2"))
        connection = Connection(Limits(), 100, {})
        loop = asyncio.get_running_loop()
        context = one.context(is_server=True)
        async with await loop.create_server(lambda: connection, "127.0.0.1", 0, ssl=context) as server:
            port = server.sockets[0].getsockname()[1]
            _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=two.context(False), server_hostname="")
            writer.close()
            await until(lambda: connection.has_ended)
        assert connection.certificate_names == ["node-2"]

    run(test())


def test_node_name_sets_the_name_required_in_peer_certificates(tmp_path: Path, authority: trustme.CA) -> None:
    async def test() -> None:
        shop = "raft-{id}.shop.example"
        one = Host(1, tls=replace(files(tmp_path, "raft-1.shop.example", authority), node_name=shop))
        two = Host(2, tls=replace(files(tmp_path, "raft-2.shop.example", authority), node_name=shop))
        any_name = Host(3, tls=replace(files(tmp_path, "whoever.example", authority), node_name=""))
        other_name = Host(4, tls=replace(files(tmp_path, "somebody.example", authority), node_name=""))
        async with running(one, two, any_name, other_name):
            any_name.meet(4, other_name.address)
            await until(lambda: any_name.connected(4))
            one.meet(2, two.address)
            any_name.meet(1, one.address)
            await until(lambda: one.connected(2))
            await until(lambda: one.transport.refusals[Refusal.OTHER_CERTIFICATE] > 0)

    run(test())


@pytest.mark.parametrize(("name", "code"), [("node-2", Refusal.RECOVERED), ("node-3", Refusal.OTHER_CERTIFICATE)])
def test_only_the_certificate_of_the_dialed_node_can_tell_of_its_recovery(
    name: str, code: Refusal, tmp_path: Path, authority: trustme.CA
) -> None:
    async def test() -> None:
        one = Host(1, tls=files(tmp_path, "node-1", authority))
        two = Host(2, tls=files(tmp_path, name, authority))
        two.nodes.note_replaced(two.nodes.identity.cluster_id)
        two.nodes.identity = replace(two.nodes.identity, cluster_id="e" * 32)
        async with running(one, two):
            one.meet(2, two.address)
            await until(lambda: any(one.transport.refusals.values()))
            assert [refusal for refusal, count in one.transport.refusals.items() if count] == [code]

    run(test())


def test_a_connection_without_a_client_certificate_is_refused(tmp_path: Path, authority: trustme.CA) -> None:
    async def test() -> None:
        limits = Limits(handshake_seconds=600)  # Only the refusal may end the connection, not a timeout.
        one = Host(1, limits, tls=files(tmp_path, "node-1", authority))
        async with running(one):
            context = ssl.create_default_context()
            context.check_hostname = False
            authority.configure_trust(context)
            port = int(one.address.rpartition(":")[2])
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            with pytest.raises((OSError, asyncio.IncompleteReadError)):
                await reader.readexactly(1)
            writer.transport.abort()

    run(test())


@pytest.mark.slow
def test_a_connection_that_starts_no_tls_handshake_is_closed(tmp_path: Path, authority: trustme.CA) -> None:
    async def test() -> None:
        one = Host(1, tls=files(tmp_path, "node-1", authority))
        async with running(one), stranger(one.address) as silent:
            assert await silent.ended()

    run(test())


def test_a_mismatched_key_or_a_missing_ca_file_fails_the_start(tmp_path: Path, authority: trustme.CA) -> None:
    sound = files(tmp_path, "node-1", authority)
    other = files(tmp_path, "node-2", authority)
    with pytest.raises(OSError, match="KEY_VALUES_MISMATCH"):
        asyncio.run(Host(1, tls=TlsFiles(sound.certificate, other.key, sound.authority)).start())
    with pytest.raises(FileNotFoundError):
        asyncio.run(Host(1, tls=TlsFiles(sound.certificate, sound.key, tmp_path / "missing")).start())


@pytest.fixture(autouse=True)
def _log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "pyraft.host")
