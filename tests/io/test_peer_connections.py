"""Which connections a `Transport` accepts, keeps and ends."""

import asyncio

import pytest
from scripted_peer import (
    LATENCY,
    ME,
    PEER_ADDRESS,
    connect,
    dialled_by,
    greet,
    heartbeat,
    hello,
    running,
    settle,
    virtual,
)

from pyraft.net.framing import Kind, encode_frame
from raftpb import Entry, Message, MessageType, encode_message


@pytest.mark.parametrize(("id", "to"), [(1, ME), (2**63 - 1, ME), (2, 0)])
@virtual
async def test_hello_with_a_valid_id_for_this_node_or_for_any_is_welcomed(id, to):
    async with running(message_bytes=2**20, snapshot_bytes=2**20):
        peer = await connect()
        await peer.say(Kind.HELLO, hello(id, to))
        assert peer.frames == [(Kind.WELCOME, hello(ME, id))]


@pytest.mark.parametrize(
    ("kind", "body", "reason"),
    [
        pytest.param(Kind.WELCOME, hello(), "expected the hello", id="another kind"),
        pytest.param(Kind.HELLO, hello()[:-2], "expected the hello", id="cut short"),
        pytest.param(Kind.HELLO, hello().replace(b"io 1", b"io 2"), "expected the hello", id="another protocol"),
        pytest.param(Kind.HELLO, hello()[:-1], "of group ''", id="no group"),
        pytest.param(Kind.HELLO, hello(to=1), "node 1 was expected", id="for another node"),
        *(pytest.param(Kind.HELLO, hello(id), f"the id {id}", id=f"id {id}") for id in (0, ME, 2**63)),
    ],
)
@virtual
async def test_invalid_hello_is_refused_with_a_reason_for_the_peer_and_the_log(caplog, kind, body, reason):
    async with running():
        peer = await connect()
        await peer.say(kind, body)
        [(answer, text)] = peer.frames
        assert (answer, peer.is_dropped) == (Kind.REFUSED, True)
        assert reason in text.decode()
        assert reason in caplog.text


@pytest.mark.parametrize(
    ("kind", "body", "logged"),
    [
        pytest.param(Kind.REFUSED, b"a reason that is longer than 20 bytes", "longer than 20 bytes", id="refused"),
        pytest.param(Kind.WELCOME, hello(3), f"node 3 answers at {PEER_ADDRESS}", id="another node"),
    ],
)
@virtual
async def test_dial_that_is_refused_or_reaches_another_node_sends_nothing_and_is_reported(caplog, kind, body, logged):
    async with running() as (node, transport):
        peer = await dialled_by(transport)
        await peer.say(kind, body)
        assert [kind for kind, _ in peer.frames] == [Kind.HELLO]
        assert (peer.is_dropped, node.unreachable) == (True, [2])
        assert logged in caplog.text


@virtual
async def test_unanswered_dial_names_its_receiver_and_fails_after_twice_the_handshake_timeout(caplog):
    async with running(handshake_seconds=1, message_bytes=2**20, snapshot_bytes=2**20) as (node, transport):
        peer = await dialled_by(transport)
        await asyncio.sleep(1.9)
        assert (peer.frames, peer.is_dropped, node.unreachable) == ([(Kind.HELLO, hello(ME, 2))], False, [])
        await asyncio.sleep(0.2)
        assert (peer.is_dropped, node.unreachable) == (True, [2])
        assert PEER_ADDRESS in caplog.text


@virtual
async def test_at_the_connection_limit_a_peer_may_replace_its_connection_and_others_wait_until_it_leaves():
    async with running(connections=1):
        older, newer = await greet(2), await greet(2)
        assert (older.is_dropped, newer.is_dropped) == (True, False)
        [reason] = (await greet(3)).bodies(Kind.REFUSED)
        assert b"Limits.connections" in reason
        newer.socket.close()
        await settle()
        assert (await greet(3)).bodies(Kind.WELCOME)


@virtual
async def test_refused_connection_counts_against_the_handshake_limit_while_open_but_a_welcomed_one_does_not(caplog):
    async with running(handshakes=1):
        welcomed = await greet(2)
        await greet(0)
        assert "given up" not in caplog.text
        await connect()
        assert "given up" in caplog.text
        assert not welcomed.is_dropped


@pytest.mark.parametrize("answers", [False, True])
@virtual
async def test_dialled_connection_gives_way_to_one_from_the_peer_unless_it_answers_a_ping(answers):
    async with running() as (_, transport):
        dialled = await dialled_by(transport)
        await dialled.say(Kind.WELCOME, hello())
        accepted = await greet()
        assert dialled.bodies(Kind.PING)
        if answers:
            await dialled.say(Kind.PONG)
        await asyncio.sleep(1.1)
        transport.send([m := heartbeat(commit=5)])
        await settle()
        assert encode_message(m) in (dialled if answers else accepted).bodies(Kind.MESSAGES)


@virtual
async def test_ping_is_answered_and_a_silent_peer_is_pinged_and_then_dropped(caplog):
    async with running(ping_seconds=1):
        peer = await greet()
        await peer.say(Kind.PING)
        assert peer.frames[1:] == [(Kind.PONG, b"")]
        await asyncio.sleep(1.4)
        assert peer.bodies(Kind.PING)
        assert not peer.is_dropped
        await asyncio.sleep(0.7)
        assert peer.is_dropped
        assert "disconnected node 2: no sign of life" in caplog.text


@pytest.mark.parametrize(("end", "logged"), [("damaged frame", "disconnected node 2"), ("stall", "has read nothing")])
@virtual
async def test_connection_that_ends_amid_a_long_message_is_reported_and_the_next_one_is_used(caplog, end, logged):
    async with running(write_seconds=1) as (node, transport):
        peer = await greet()
        peer.socket.pause_reading()
        transport.send([Message(MessageType.MsgApp, 2, ME, 1, entries=[Entry(data=bytes(500_000))])])
        await settle()
        if end == "damaged frame":
            peer.socket.write(encode_frame(Kind.PING, b"sent").replace(b"sent", b"seen"))
        await asyncio.sleep(2.5)
        assert node.unreachable == [2]
        assert logged in caplog.text
        again = await greet()
        transport.send([heartbeat()])
        await settle()
        assert again.bodies(Kind.MESSAGES) == [encode_message(heartbeat())]


@virtual
async def test_exception_of_the_node_on_a_dialled_connection_reaches_the_loops_exception_handler():
    def step(_):
        raise LookupError("a bug")

    async with running() as (node, transport):
        node.step = step
        peer = await dialled_by(transport)
        await peer.say(Kind.WELCOME, hello())
        await peer.say(Kind.MESSAGES, encode_message(heartbeat(ME, 2)))
        assert type(asyncio.get_running_loop().failures.pop()["exception"]) is LookupError


@virtual
async def test_message_sent_just_before_close_is_written_to_an_open_connection():
    async with running() as (node, transport):
        peer = await greet()
        transport.send([heartbeat()])
    await settle()
    assert (peer.bodies(Kind.MESSAGES), node.unreachable) == ([encode_message(heartbeat())], [])


@pytest.mark.parametrize("turns", range(6))
@virtual
async def test_close_at_any_moment_of_a_welcome_leaves_no_task_and_no_connection(turns):
    before = asyncio.all_tasks()
    async with running() as (_, transport):
        peer = await dialled_by(transport)
        # Written after the sleep has begun, so that the sleep ends just before the welcome arrives.
        asyncio.get_running_loop().call_soon(peer.socket.write, encode_frame(Kind.WELCOME, hello()))
        await asyncio.sleep(LATENCY)
        for _ in range(turns):
            await asyncio.sleep(0)
    assert asyncio.all_tasks() == before
    await settle()
    assert peer.is_dropped


@virtual
async def test_close_ends_the_wait_before_the_next_dial():
    before = asyncio.all_tasks()
    async with running() as (node, transport):
        transport.send([heartbeat()])
        await settle()
        assert node.unreachable == [2]
    assert asyncio.all_tasks() == before
