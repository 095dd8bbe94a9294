"""The short way of the store's HTTP: nobody can tell it from aiohttp's way, except by its speed."""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from pathlib import Path
from typing import Final

import pytest
from aiohttp import web
from http_streams import HOST, Stream, Wire, compare, two_ways
from store_node import run, serving

from examples.raftexample import connections
from examples.raftexample.api import MAX_KEY_BYTES, HttpApi
from examples.raftexample.api.answers import answer_json


def request(first: str, body: str = "", headers: str = "") -> bytes:
    length = f"Content-Length: {len(body)}\r\n" if first.startswith("PUT") else ""
    return f"{first} HTTP/1.1\r\n{HOST}\r\n{headers}{length}\r\n{body}".encode()


USUAL: Final = {
    "a write": request("PUT /new", "value"),
    "an empty value": request("PUT /empty"),
    "a read": request("GET /new"),
    "a read of an empty value": request("GET /empty"),
    "no such key": request("GET /nothing"),
    "a condition that holds": request("PUT /new", "value", 'If-Match: "1"\r\n'),
    "a condition that does not hold": request("PUT /new", "value", 'If-Match: "7"\r\n'),
    "a read that is known": request("GET /empty", headers='If-None-Match: "2"\r\n'),
    "a read under a condition": request("GET /new", headers='If-Match: "7"\r\n'),
    "no session of that number": request("PUT /new", "value", "Idempotency-Key: 77-1\r\n"),
    "a line end in a key": request("PUT /a%0Ab", "value"),
    "an upper directory is part of a key": request("GET /a/../-/members"),
}
FOR_AIOHTTP: Final = {
    "no key": request("GET /"),
    "a key that is too long": request(f"PUT /{'%00' * (MAX_KEY_BYTES + 1)}", "value"),
    "a condition that makes no sense": request("PUT /new", "value", "If-Match: x\r\n"),
    "a page of another site": request("PUT /new", "value", "Origin: http://evil.example\r\n"),
    "an encoded body": request("PUT /new", "value", "Content-Encoding: gzip\r\n"),
    "the older version": request("GET /new").replace(b"HTTP/1.1", b"HTTP/1.0"),
    "the last request": request("GET /new", headers="Connection: close\r\n"),
    "another protocol": request("GET /new", headers="Connection: Upgrade\r\nUpgrade: websocket\r\n"),
    "a client that waits for permission": request("PUT /new", "value", "Expect: 100-continue\r\n"),
    "an unknown method": request("PATCH /new"),
    "a query": request("GET /new?consistency=stale"),
    "a body in chunks": request("GET /new", headers="Transfer-Encoding: chunked\r\n") + b"0\r\n\r\n",
    "two requests at once": request("GET /new") * 2,
}


def test_both_ways_answer_the_same(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    taken: list[bool] = []
    begin = HttpApi.begin

    def note(*arguments: object) -> bool:
        taken.append(begin(*arguments))  # type: ignore[arg-type]
        return taken[-1]

    monkeypatch.setattr(HttpApi, "begin", note)

    async def scenario() -> None:
        async with two_ways(tmp_path) as ways:
            for name, stream in (USUAL | FOR_AIOHTTP).items():
                taken.clear()
                await ways.check([stream], [30])
                assert any(taken) == (name in USUAL), name

    run(scenario())


def hidden(before: bytes) -> Stream:
    """A write whose value is a request. With `before`, what arrives first is as long as its head and its body."""
    value = request("DELETE /a", headers=f"X: {'x' * 30}\r\n")
    head = request("PUT /a").replace(b": 0", b": %d" % len(value))
    return [before + head + value[: len(value) - len(head)], value[len(value) - len(head) :]]


DANGEROUS: Final[dict[str, Stream]] = {
    "a request in a value": hidden(b""),
    "a request in a value, behind empty lines": hidden(b"\r\n\r\n"),
    "a request in a value that is refused before it comes": [
        request("PUT /a", headers="Origin: null\r\n").replace(b": 0", b": %d" % len(request("PUT /a", "hidden"))),
        request("PUT /a", "hidden"),
    ],
    "a length that Python does not read": [request("GET /a", headers=f"Content-Length: {'0' * 5000}\r\n")],
    "such a length, while a write is under way": [
        request("PUT /a", "value"),
        request("GET /a", headers=f"Content-Length: {'0' * 5000}\r\n"),
    ],
    "a request after the last one": [request("GET /a", headers="Connection: close\r\n"), request("PUT /a", "late")],
    "a value that is a bomb": [request("PUT /a", "\x1f\x08" * 100, "Content-Encoding: gzip\r\n"), request("GET /a")],
}


@pytest.mark.long
def test_a_request_is_neither_hidden_in_another_one_nor_the_end_of_a_node(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with two_ways(tmp_path) as ways:
            for stream in DANGEROUS.values():
                for rounds in (*range(8), 30):
                    await ways.check([*stream, request("GET /a")], [rounds] * len(stream) + [30])
                    await ways.check([request("GET /a")], [30])

    run(scenario())


def test_requests_are_answered_in_their_order_wherever_they_are_cut(tmp_path: Path) -> None:
    requests = [
        request("PUT /a", "1"),
        request("GET /a"),
        request("GET /-/keys"),
        request("PUT /a", "2"),
        request("GET /a?max_age=0"),
        request("GET /a"),
    ]
    stream = b"".join(requests)

    async def scenario() -> None:
        async with two_ways(tmp_path) as ways:
            await ways.check(requests, [0] * len(requests))
            await ways.check(requests, [30] * len(requests))
            for at in range(1, len(stream), 7):
                await ways.check([stream[:at], stream[at:]], [at % 5, 0])

    run(scenario())


def test_random_streams_are_answered_the_same(tmp_path: Path) -> None:
    async def scenario() -> None:
        assert await compare(tmp_path, seed=1, most=150, seconds=10)

    run(scenario())


def test_a_client_that_does_not_read_gets_no_more_answers_in_the_short_way(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            wire = Wire(ask.node._clients._make())
            wire.unread = 1
            monkeypatch.setattr(HttpApi, "begin", None)
            await wire.give(request("GET /nothing"))
            while b"404" not in wire.sent:
                await asyncio.sleep(0)
            wire.close()

    run(scenario())


def test_an_answer_under_way_is_the_last_one_when_clients_have_to_leave(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            clients = ask.node._clients
            wire = Wire(clients._make())
            await wire.give(request("PUT /a", "value"))
            await wire.give(request("PUT /b", "value"))
            clients.is_leaving = True
            await wire.closed.wait()
            assert wire.sent.startswith(b"HTTP/1.1 204")
            assert wire.sent.count(b"HTTP/1.1") == wire.sent.count(b"Connection: close") == 1
            assert not clients._busy

    run(scenario())


@pytest.mark.parametrize(("owner", "name"), [(connections, "as_bytes"), (HttpApi, "begin")], ids=["answer", "next"])
def test_an_error_in_an_answer_or_behind_it_ends_the_connection_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, owner: object, name: str
) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError("on purpose")

    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            wire = Wire(ask.node._clients._make())
            await wire.give(request("PUT /a", "value"))
            await wire.give(request("GET /a"))
            monkeypatch.setattr(owner, name, fail)
            await wire.closed.wait()
            monkeypatch.undo()
            assert (await ask("GET", "/a"))[1] == b"value"
            assert not ask.node.host.failure.done()

    run(scenario())


def test_an_answer_that_nobody_waits_for_any_more_does_no_harm(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with serving(tmp_path) as ask:
            for number in range(20):
                _, writer = await asyncio.open_connection("127.0.0.1", ask.node.client_port)
                writer.write(request(f"PUT /{number}", "value"))
                await writer.drain()
                writer.transport.abort()
            assert (await ask("PUT", "/last", b"x"))[0] == HTTPStatus.NO_CONTENT
            assert not ask.node.host.failure.done()

    run(scenario())


def test_an_answer_is_written_with_its_length() -> None:
    assert b"\r\nContent-Length: 3\r\n" in connections.as_bytes(answer_json({}))
    assert b"Content-Length" not in connections.as_bytes(web.Response(status=HTTPStatus.NO_CONTENT))


@pytest.mark.parametrize("end", ["\r\n", "\n", "\r"])
def test_a_header_is_one_line(end: str) -> None:
    response = web.Response(headers={"Location": f"/{end}Set-Cookie: a=b"})
    with pytest.raises(ValueError, match="headers of one line each"):
        connections.as_bytes(response)
