"""Host name resolution: a slow or failing DNS lookup does not block the transport."""

from __future__ import annotations

import asyncio
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest
from transport_hosts import QUICK, Host, heartbeat, hosts, listening, run, running, until

from pyraft.host import Client
from pyraft.net.limits import Limits
from pyraft.net.resolver import Resolver, split_address


class LookUps:
    """Stands in for the system: names that begin with "slow" are not found before the end of the test."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.ended = threading.Event()
        self._system = socket.getaddrinfo

    def __call__(self, host: str, port: int, **options: int) -> object:
        self.asked.append(host)
        if host.startswith("slow"):
            self.ended.wait(60)
        if host.startswith("known"):
            return self._system("127.0.0.1", port, **options)
        raise socket.gaierror(-2, "Name or service not known")


@pytest.fixture
def look_ups(monkeypatch: pytest.MonkeyPatch) -> Iterator[LookUps]:
    stand_in = LookUps()
    monkeypatch.setattr(socket, "getaddrinfo", stand_in)
    yield stand_in
    stand_in.ended.set()


@pytest.mark.slow
def test_a_hanging_dns_lookup_blocks_neither_other_peers_nor_shutdown(look_ups: LookUps) -> None:
    async def test() -> None:
        async with hosts(1, 2) as (one, two):
            for id in range(3, 40):  # more than asyncio's own executor has threads
                one.meet(id, f"slow-{id}.example:1")
            await until(lambda: len(look_ups.asked) == Limits().lookups)
            one.send(0, heartbeat(1, 2))
            await until(lambda: len(two.received) == 1)
            assert await asyncio.get_running_loop().run_in_executor(None, lambda: "served") == "served"
            await until(lambda: "no answer within 1.0 s" in one.problem(3))
            await until(lambda: "other look-ups are still running" in one.problem(39))
            assert len(look_ups.asked) == len(set(look_ups.asked)) == Limits().lookups, "one at a time for each name"

    began = time.monotonic()
    run(test())
    assert time.monotonic() - began < 50


def test_peer_host_name_is_resolved_again_for_each_connection_attempt(look_ups: LookUps) -> None:
    async def test() -> None:
        one, two = Host(1), Host(2)
        async with running(one, two):
            one.meet(2, two.address.replace("127.0.0.1", "unknown.example"))
            await until(lambda: "cannot look up unknown.example" in one.problem(2))
            await until(lambda: look_ups.asked.count("unknown.example") > 2)
            one.nodes.hint(2, two.address.replace("127.0.0.1", "known.example"))
            await until(lambda: one.connected(2))

    run(test())


def test_a_lookup_that_cannot_start_a_thread_raises_os_error_and_the_next_one_works(
    look_ups: LookUps, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async def test() -> None:
        resolver = Resolver(1)
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", refuse)
            with pytest.raises(OSError, match=r"cannot look up known\.example: can't start new thread"):
                await resolver.resolve("known.example", 7)
        assert await resolver.resolve("known.example", 7) == [(socket.AF_INET, ("127.0.0.1", 7))]

    run(test())


@pytest.mark.parametrize(
    ("host", "family"), [("127.0.0.1", socket.AF_INET), ("::1", socket.AF_INET6), ("fe80::1", socket.AF_INET6)]
)
def test_an_ip_address_is_resolved_without_a_dns_lookup(
    host: str, family: socket.AddressFamily, look_ups: LookUps
) -> None:
    async def test() -> None:
        assert await Resolver(0).resolve(host, 7) == [(family, (host, 7))]
        assert look_ups.asked == []

    run(test())


@pytest.mark.parametrize(("name", "is_warned"), [("known.example", True), ("127.0.0.1", False)])
def test_listening_on_a_host_name_that_unexpectedly_resolves_to_loopback_logs_a_warning(
    look_ups, caplog, name, is_warned
):
    async def test():
        one = Host(1)
        await one.start(f"{name}:0")
        await one.close()

    run(test())
    assert ("is 127.0.0.1 on this machine" in caplog.text) == is_warned


@pytest.mark.slow
def test_a_hanging_connect_to_a_stale_dns_address_is_retried_soon_after_the_peer_connects(monkeypatch):
    async def test():
        places, attempts = [], []

        async def never_answer(wire):
            attempts.append(wire)
            await asyncio.Event().wait()

        def look_up(host, port, **options):
            return [(socket.AF_INET, 0, 0, "", split_address(places[-1]))]

        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        one, two = Host(1, replace(QUICK, handshake_seconds=20.0)), Host(2, address="pod.example:1")
        async with running(one, two), listening(never_answer) as old_place:
            places.append(old_place)
            one.meet(2, "pod.example:1")
            await until(lambda: bool(attempts))
            places.append(two.address)
            two.meet(1, one.address)
            await until(lambda: one.connected(2), seconds=8)

    run(test())


def test_a_client_reaches_the_last_of_many_addresses_of_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        greeted = asyncio.Event()

        async def note(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            greeted.set()
            writer.close()

        async with await asyncio.start_server(note, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            found = [(socket.AF_INET6, 0, 0, "", ("::1", port, 0, 0))] * 5
            found.append((socket.AF_INET, 0, 0, "", ("127.0.0.1", port)))
            monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
            async with Client([f"nodes.example:{port}"]) as client:
                reading = asyncio.ensure_future(client.read())
                await greeted.wait()
                reading.cancel()

    run(test())
