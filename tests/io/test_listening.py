"""Where a `Transport` may listen. The network is virtual, so no port of this machine is opened."""

import socket

import pytest
from scripted_peer import virtual

from pyraft import Config, MemoryStorage, RawNode
from pyraft.io import Secret, Transport
from pyraft.net.resolver import Resolver
from pyraft.net.tcp import TcpServer

BEYOND_LOOPBACK = ["0.0.0.0:7100", "[::]:7100", "192.0.2.1:7100"]


def transport(**options):
    return Transport(RawNode(Config(id=1, storage=MemoryStorage())), group="g", **options)


@pytest.fixture
def bound(monkeypatch):
    """The IP addresses that were to be bound. Loopback is bound in their place."""
    places = []

    def server(family, place, *arguments, **options):
        places.append(place[0])
        return TcpServer(socket.AF_INET, ("127.0.0.1", place[1]), *arguments, **options)

    monkeypatch.setattr("pyraft.net.tcp.TcpServer", server)
    return places


@pytest.mark.parametrize("address", BEYOND_LOOPBACK)
@virtual
async def test_address_beyond_loopback_without_tls_is_refused_before_it_is_bound(address, bound):
    for options in ({"listen": address}, {"peers": {1: address}}):
        refused = transport(**options)
        with pytest.raises(ValueError, match=r"no TLS.* tls=Secret.* insecure=True") as refusal:
            await refused.start()
        assert address in str(refusal.value)
        await refused.close()
    assert bound == []


@pytest.mark.parametrize("address", BEYOND_LOOPBACK)
@pytest.mark.parametrize("way", ["tls", "insecure"])
@virtual
async def test_address_beyond_loopback_opens_silently_with_tls_or_insecure(address, way, bound, caplog):
    options = {"tls": Secret(Secret.generate())} if way == "tls" else {"insecure": True}
    async with transport(listen=address, **options):
        assert len(bound) == 1
    assert "TLS" not in caplog.text


@pytest.mark.parametrize("address", ["127.0.0.1:7100", "127.8.0.1:7100", "[::1]:7100"])
@virtual
async def test_loopback_needs_neither_even_if_the_peers_know_the_node_by_another_address(address, bound):
    async with transport(listen=address, peers={1: "192.0.2.1:7100"}):
        assert len(bound) == 1


@virtual
async def test_host_name_is_judged_by_the_address_that_it_resolves_to(bound, monkeypatch):
    async def resolve(_, host, port):
        return [(socket.AF_INET, ({"localhost": "192.0.2.1", "node.test": "127.0.1.1"}[host], port))]

    monkeypatch.setattr(Resolver, "resolve", resolve)
    with pytest.raises(ValueError, match=r"192\.0\.2\.1:7100"):
        await transport(listen="localhost:7100").start()
    async with transport(listen="node.test:7100"):
        assert bound == ["127.0.1.1"]


def test_text_as_insecure_is_refused():
    with pytest.raises(TypeError, match="insecure is "):
        transport(listen="127.0.0.1:0", insecure="no")
