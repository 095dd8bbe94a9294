"""The client's wire reads each framing that a proxy may use, and takes no part of an answer for the whole."""

import asyncio

import pytest

from examples.raftexample.client.wire import Wire, WireError

OK = b"HTTP/1.1 200 OK\r\n"
FRAMED = [
    OK + b"content-LENGTH: 5\r\n\r\nhello",
    OK + b"Transfer-Encoding: chunked\r\n\r\n2;a=b\r\nhe\r\n3\r\nllo\r\n0\r\nTrailer: x\r\n\r\n",
    b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n\r\n" + OK + b"Content-Length: 5\r\n\r\nhello",
]


async def bodies(*answers, then=b"", host="127.0.0.1"):
    """Send a request for each answer. Its server writes that, later `then`, and closes."""
    left, found = list(answers), []

    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(left.pop(0))
        if then:
            await asyncio.sleep(0.05)
            writer.write(then)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        wire, url = Wire(10, {}, None), f"http://{host}:{server.sockets[0].getsockname()[1]}/a"
        for _ in answers:
            try:
                found.append((await wire.send("GET", url, b"", {}))[2])
            except WireError as error:
                found.append(error.was_sent)
            await asyncio.sleep(0.2 if then else 0)
        await wire.close()
    return found


@pytest.mark.parametrize("answer", [*FRAMED, b"HTTP/1.0 200 OK\r\n\r\nhello"])
def test_each_framing_is_read(answer):
    assert asyncio.run(bodies(answer)) == [b"hello"]


@pytest.mark.parametrize("answer", FRAMED)
def test_answer_that_is_cut_anywhere_leaves_the_outcome_unknown(answer):
    assert asyncio.run(bodies(*(answer[:end] for end in range(len(answer))))) == [True] * len(answer)


def test_what_arrives_on_an_idle_connection_is_no_answer():
    farewell = b"HTTP/1.1 408 Timeout\r\nContent-Length: 0\r\n\r\n"
    assert asyncio.run(bodies(FRAMED[0], FRAMED[0], then=farewell)) == [b"hello"] * 2


def test_second_answer_to_one_request_is_not_taken_for_the_next():
    other = OK + b"Content-Length: 5\r\n\r\nother"
    assert asyncio.run(bodies(FRAMED[0] + other, FRAMED[0])) == [b"hello"] * 2


def test_host_with_a_name_is_reached():
    assert asyncio.run(bodies(FRAMED[0], host="localhost")) == [b"hello"]


def test_stream_takes_in_a_burst_while_its_reader_is_busy():
    async def run():
        is_sent = asyncio.Event()

        async def serve(reader, writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(OK + b"\r\n")
            for _ in range(24):  # more than the buffers of two sockets hold
                writer.write(bytes(1 << 20))
                await writer.drain()
            is_sent.set()
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server, asyncio.timeout(30):
            wire = Wire(30, {}, None)
            stream = wire.stream(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/a", {})
            _, first = await anext(stream)
            await is_sent.wait()
            return len(first) + sum([len(piece) async for _, piece in stream])

    assert asyncio.run(run()) == 24 << 20
