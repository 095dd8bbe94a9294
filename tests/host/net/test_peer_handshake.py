"""The handshake between nodes: refusals of misconfigured peers, joining, address changes, and load."""

from __future__ import annotations

import asyncio
import logging
import socket
import struct
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace

import pytest
from transport_hosts import (
    FOUNDED,
    NOBODY,
    QUICK,
    Host,
    Wire,
    alone,
    heartbeat,
    hosts,
    identity,
    intruder,
    listening,
    run,
    running,
    said_by,
    stranger,
    until,
)

from pyraft.disk.identity import Identity
from pyraft.host.net.frames import PROTOCOL, Lane, encode_hello, encode_refusal
from pyraft.host.net.nodes import Node
from pyraft.net.framing import Kind
from pyraft.net.limits import Limits
from pyraft.net.problems import GroupNotHereError
from pyraft.net.refusal import Refusal


@dataclass(frozen=True, kw_only=True)
class Mistake:
    """The process `caller` looks for node `sought` where `called` listens; one may have met the other before."""

    caller: Identity = field(default_factory=lambda: identity(1))
    called: Identity = field(default_factory=lambda: identity(2))
    sought: int = 2
    known_to_caller: Node | None = None
    known_to_called: Node | None = None
    removed: bool = False
    code: Refusal
    says: str


def before(id: int, *, directory: int = 0, start: int = 1, nonce: int = 1) -> Node:
    """Node `id` as it once was; its directory is still the same unless said otherwise."""
    return Node(id=id, directory=directory or 100 + id, incarnation=start, nonce=nonce)


MISTAKES = {
    "another cluster's name": Mistake(
        called=identity(2, cluster="b"),
        code=Refusal.OTHER_NAME,
        says="node 1 is of cluster 'c' and node 2 is of cluster 'b': correct the name",
    ),
    "founded with another list": Mistake(
        called=identity(2, cluster_id="e" * 32),
        code=Refusal.OTHER_CLUSTER,
        says="nodes 1 and 2 are of two clusters that are both named 'c': compare the lists of initial members",
    ),
    "addresses in the wrong order": Mistake(
        called=identity(3), code=Refusal.WRONG_NODE, says="node 1 looked for node 2 at 127.0.0.1:"
    ),
    "one id for two processes": Mistake(
        called=identity(1, directory=7), code=Refusal.SAME_ID, says="two processes say that they are node 1"
    ),
    "an emptied directory that calls": Mistake(
        known_to_called=before(1, directory=7), code=Refusal.OTHER_DIRECTORY, says="add it under a new id"
    ),
    "an emptied directory that is called": Mistake(
        known_to_caller=before(2, directory=7), code=Refusal.OTHER_DIRECTORY, says="add it under a new id"
    ),
    "an old copy that calls": Mistake(
        known_to_called=before(1, start=5),
        code=Refusal.STALE,
        says="from start 5 of its directory, and this is",
    ),
    "an old copy that is called": Mistake(
        known_to_caller=before(2, start=5),
        code=Refusal.STALE,
        says="from start 5 of its directory, and this is",
    ),
    "a second process with a copy that calls": Mistake(
        known_to_called=before(1), code=Refusal.STALE, says="two processes run as node 1"
    ),
    "a second process with a copy that is called": Mistake(
        known_to_caller=before(2), code=Refusal.STALE, says="two processes run as node 2"
    ),
    "a removed node": Mistake(
        removed=True, code=Refusal.REMOVED, says="node 1 has been removed from the cluster: to come back"
    ),
    "a joiner that nobody has added": Mistake(
        caller=identity(1, cluster_id=""),
        code=Refusal.NO_MEMBER,
        says="node 1 is not a member of cluster 'c' yet: add it at a member",
    ),
    "two joiners": Mistake(
        caller=identity(1, cluster_id=""),
        called=identity(2, cluster_id=""),
        code=Refusal.WAITING,
        says="is not a member either: nodes 1 and 2 both wait to be admitted",
    ),
}


class TestMistakes:
    @pytest.mark.long
    @pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
    def test_both_sides_log_a_refused_handshake_once_and_count_each_attempt(
        self, mistake: Mistake, caplog: pytest.LogCaptureFixture
    ) -> None:
        async def test() -> None:
            caller, called = Host(mistake.caller), Host(mistake.called)
            async with running(caller, called):
                if mistake.known_to_caller is not None:
                    caller.nodes.merge([replace(mistake.known_to_caller, address=called.address)])
                if mistake.known_to_called is not None:
                    called.nodes.merge([mistake.known_to_called])
                if mistake.removed:
                    called.transport.forget_peer(caller.id)
                caller.meet(mistake.sought, called.address)
                await until(lambda: mistake.says in caller.problem(mistake.sought))
                await until(lambda: caller.transport.refusals[mistake.code] >= 3)
                await until(lambda: called.transport.refusals[mistake.code] >= 3)
                text = caller.problem(mistake.sought).removeprefix("refused: ")
                said = [record.getMessage() for record in caplog.records if text in record.getMessage()]
                assert len(said) == 2, "one line on each side, however often it is tried"
                assert set(caller.transport.refusals) == set(called.transport.refusals) == {mistake.code}

        run(test())

    def test_a_hello_of_another_protocol_version_is_refused_with_both_versions(self) -> None:
        async def test() -> None:
            async with alone() as one, stranger(one.address) as wire:
                hello = bytearray(encode_hello(Kind.HELLO, Lane.MESSAGES, said_by(2, 1))[9:])
                hello[8:10] = (PROTOCOL + 1).to_bytes(2, "big")
                wire.send(Kind.HELLO, bytes(hello) + b"whatever else it says")
                code, text = await wire.refusal()
                assert code is Refusal.PROTOCOL
                assert f"speaks protocol {PROTOCOL} and the other {PROTOCOL + 1}" in text

        run(test())

    @pytest.mark.parametrize(
        ("said", "name"),
        [
            pytest.param(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "HTTP", id="HTTP"),
            pytest.param(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP/2", id="HTTP/2"),
            pytest.param(b"SSH-2.0-OpenSSH_9.6\r\n", "SSH", id="SSH"),
            pytest.param(bytes.fromhex("16030100f8010000f40303"), "TLS, which this node does not use", id="TLS"),
            pytest.param(b"\xff" * 100, "4096 bytes, got 4294967295", id="garbage"),
            pytest.param(encode_hello(Kind.WELCOME, Lane.MESSAGES, said_by(2, 1)), "of kind 2", id="a welcome"),
        ],
    )
    def test_repeated_connections_in_a_foreign_protocol_are_refused_and_logged_once(
        self, said: bytes, name: str, caplog: pytest.LogCaptureFixture
    ) -> None:
        async def test() -> None:
            async with alone() as one:
                for _ in range(20):
                    async with stranger(one.address) as wire:
                        wire.write(said)
                        answer = await wire.reader.read()
                        assert (b"not for HTTP" in answer) == ("HTTP" in name)
                assert one.transport.refusals == {Refusal.MALFORMED: 20}

        run(test())
        [line] = [record.getMessage() for record in caplog.records if "no connection with" in record.getMessage()]
        assert line.startswith("no connection with 127.0.0.1: expected")
        assert name in line

    def test_repeated_resets_during_the_handshake_log_at_most_two_lines_without_tracebacks(
        self, caplog: pytest.LogCaptureFixture
    ) -> None:
        async def test() -> None:
            async with alone() as one:
                for _ in range(20):
                    async with stranger(one.address) as wire:
                        linger = struct.pack("ii", 1, 0)
                        wire.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
                        wire.write(b"\x00")
                        await wire.writer.drain()
                await until(lambda: not one.transport._open_ones)

        run(test())
        lines = [record for record in caplog.records if "could not be established" in record.getMessage()]
        assert 1 <= len(lines) <= 2, "reset, or closed before it was looked at"
        assert all(record.exc_info is None for record in caplog.records)

    def test_a_refusal_cannot_forge_a_log_line(self, caplog: pytest.LogCaptureFixture) -> None:
        async def test() -> None:
            async def handle(wire: Wire) -> None:
                await wire.frame()
                wire.write(encode_refusal(Refusal.BUSY, "no\nERROR all is lost\x1b[2J"))
                await wire.reader.read()

            one = Host(1)
            async with listening(handle) as address, running(one):
                one.meet(2, address)
                await until(lambda: one.problem(2) == r"refused: no\nERROR all is lost\x1b[2J")

        run(test())
        assert "\nERROR" not in caplog.text

    def test_a_recreated_cluster_refuses_a_node_with_an_old_directory_until_it_is_emptied(self) -> None:
        async def test() -> None:
            async with hosts(1, 3) as (_, old):
                text = old.nodes.encode()
            new, left = Host(identity(1, directory=7)), Host(identity(3, start=2), text=text)
            async with running(new, left):
                new.meet(3, left.address)
                left.nodes.relocate(1, new.address)  # the addresses are the same again
                left.transport.set_peer(1)
                await until(lambda: "empty the directories of all its nodes" in new.problem(3))
                await until(lambda: "empty the directories of all its nodes" in left.problem(1))
                emptied = Host(identity(3, directory=8))
                async with running(emptied):
                    emptied.meet(1, new.address)
                    await until(lambda: emptied.connected(1))  # the old directory has left no trace

        run(test())

    def test_a_peer_that_sends_no_node_table_after_the_welcome_is_disconnected(self) -> None:
        async def test() -> None:
            async with alone() as one, stranger(one.address) as silent, stranger(one.address) as wrong:
                for wire in (silent, wrong):
                    wire.write(encode_hello(Kind.HELLO, Lane.MESSAGES, said_by(2, 1)))
                    await wire.frame_of(Kind.WELCOME)
                wrong.send_messages(heartbeat(2, 1))
                assert (await wrong.refusal())[1] == "expected NODES after the welcome, got a frame of kind 5"
                assert await silent.ended()
                assert one.received == []

        run(test())


class TestJoining:
    def test_a_joining_node_is_admitted_when_a_member_connects_to_it(self) -> None:
        async def test() -> None:
            one, joiner = Host(1), Host(identity(4, cluster_id=""))
            async with running(one, joiner):
                one.meet(4, joiner.address)
                one.send(0, heartbeat(1, 4))
                await until(lambda: len(joiner.received) == 1)
                assert joiner.admitted == [FOUNDED], "before it has taken anything"
                assert joiner.nodes.identity.cluster_id == FOUNDED
                joiner.send(0, heartbeat(4, 1))  # which it has only heard of
                await until(lambda: one.received == [(0, heartbeat(4, 1))])

        run(test())

    @pytest.mark.slow
    def test_a_joining_node_is_refused_until_a_member_adds_it(self, caplog: pytest.LogCaptureFixture) -> None:
        async def test() -> None:
            joiner = Host(identity(4, cluster_id=""))
            async with hosts(1, 2) as (one, two), running(joiner):
                joiner.transport.introduce([NOBODY, joiner.address, one.address])
                await until(lambda: joiner.transport.refusals[Refusal.NO_MEMBER] >= 2)
                assert joiner.admitted == []
                one.transport.set_peer(4)  # its address is not said
                two.transport.set_peer(4)
                await until(lambda: joiner.admitted == [FOUNDED])
                await until(lambda: {node.id for node in joiner.nodes} == {1, 2})
                await until(lambda: one.connected(4) and two.connected(4))
                await asyncio.sleep(2 * QUICK.refused_retry_seconds)
                assert joiner.admitted == [FOUNDED]

        run(test())
        answers = [record.getMessage() for record in caplog.records if "not admitted to" in record.getMessage()]
        assert len(answers) == 3, "one for each address, however often it is tried"

    def test_a_joining_node_contacted_by_several_members_at_once_is_admitted_once(self) -> None:
        async def test() -> None:
            joiner = Host(identity(4, cluster_id=""))
            async with hosts(1, 2, 3) as members, running(joiner):
                for member in members:
                    member.meet(4, joiner.address)
                await until(lambda: all(member.connected(4) for member in members))
                assert joiner.admitted == [FOUNDED]

        run(test())

    def test_a_joining_node_admitted_to_one_cluster_refuses_a_second_cluster(self) -> None:
        async def test() -> None:
            first, second = Host(1), Host(identity(2, cluster_id="e" * 32))
            joiner = Host(identity(4, cluster_id=""))
            async with running(first, second, joiner):
                first.meet(4, joiner.address)
                await until(lambda: first.connected(4))
                second.meet(4, joiner.address)
                await until(lambda: "compare the lists" in second.problem(4))
                assert joiner.admitted == [FOUNDED]

        run(test())


class TestMoving:
    def test_nodes_that_all_changed_address_reconnect_after_introduce(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as before:
                texts = [host.nodes.encode() for host in before]
            one, two = (Host(identity(id, start=2), text=text) for id, text in zip((1, 2), texts, strict=True))
            async with running(one, two):
                for host, peer in ((one, 2), (two, 1)):
                    host.transport.set_peer(peer)
                one.transport.introduce([NOBODY, two.address])
                await until(lambda: one.connected(2) and two.connected(1))

        run(test())

    def test_nodes_that_all_changed_address_reconnect_after_relocate(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as before:
                texts = [host.nodes.encode() for host in before]
            one, two = (Host(identity(id, start=2), text=text) for id, text in zip((1, 2), texts, strict=True))
            async with running(one, two):
                one.nodes.relocate(2, two.address)
                one.transport.set_peer(2)
                two.transport.set_peer(1)
                await until(lambda: one.connected(2) and two.connected(1))

        run(test())

    def test_node_learns_an_unknown_nodes_address_from_a_common_peer(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                three = Host(3)
                async with running(three):
                    three.meet(1, one.address)  # and node 2 has never heard of it
                    await until(lambda: three.nodes.get(2) is not None)  # told by node 1, some time after the welcome
                    three.send(0, heartbeat(3, 2))
                    await until(lambda: two.received == [(0, heartbeat(3, 2))])
                    two.send(0, heartbeat(2, 3))
                    await until(lambda: three.received == [(0, heartbeat(2, 3))])

        run(test())

    def test_nodes_reconnect_when_all_but_one_change_address_at_once(self) -> None:
        async def test() -> None:
            async with hosts(1, 2, 3) as (one, two, three):
                texts = {host.id: host.nodes.encode() for host in (two, three)}
                await two.close()
                await three.close()
                moved = [Host(identity(id, start=2), text=text) for id, text in texts.items()]
                async with running(*moved):
                    for host in moved:
                        for id in (1, 2, 3):
                            host.transport.set_peer(id)
                    await until(lambda: moved[0].connected(3) and moved[1].connected(2))
                    await until(lambda: one.connected(2) and one.connected(3))

        run(test())

    def test_a_restarted_node_still_refuses_a_peer_whose_data_directory_was_replaced(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, _):
                text = one.nodes.encode()
            again, emptied = Host(identity(1, start=2), text=text), Host(identity(2, directory=7))
            async with running(again, emptied):
                emptied.meet(1, again.address)
                await until(lambda: "another data directory than before" in emptied.problem(1))

        run(test())

    def test_unreachable_non_member_is_dropped_from_the_peer_list_after_a_failed_send(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, _):
                one.nodes.hint(3, NOBODY)
                one.send(0, heartbeat(1, 3))
                assert list(one.transport.peers()) == [2, 3]
                await until(lambda: list(one.transport.peers()) == [2])
                assert one.unreachable == [(0, 3)]

        run(test())


class TestGroups:
    def test_repeated_messages_for_a_closed_group_get_a_single_refusal(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                two.raises = GroupNotHereError("group 7 is closed")
                for _ in range(3):
                    one.transport.send(7, 70, heartbeat(1, 2))
                one.transport.send(7, 71, heartbeat(1, 2))
                await until(lambda: len(one.refused_groups) == 2)
                assert one.refused_groups == [(2, 7, 70, "group 7 is closed"), (2, 7, 71, "group 7 is closed")]
                one.transport.send(7, 70, one.snap(2, group=7))
                await until(lambda: one.snapshots == [(7, 2, False)])
                assert one.refused_groups[2:] == [(2, 7, 70, "group 7 is closed")]
                assert two.refused(1) == 0

        run(test())

    def test_send_note_delivers_to_a_peer_ignores_an_unknown_node_and_refuses_oversized_data(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                one.transport.send_note(2, 3, b"digest")
                one.transport.send_note(9, 3, b"nobody")
                await until(lambda: two.notes == [(1, 3, b"digest")])
                with pytest.raises(ValueError, match="65536 bytes"):
                    one.transport.send_note(2, 3, bytes(2**16 + 1))

        run(test())

    def test_non_raft_message_is_delivered_before_later_raft_messages_and_despite_an_immediate_close(self) -> None:
        async def test() -> None:
            async with hosts(1, 2) as (one, two):
                arrived = two.notes = two.received
                one.send(7, heartbeat(1, 2, 1))  # The write of this turn's messages is scheduled before the note's.
                one.transport.send_note_to_all(3, b"first")
                one.send(7, heartbeat(1, 2, 2))
                await until(lambda: len(arrived) == 3)
                assert arrived[-1] == (7, heartbeat(1, 2, 2))
                one.transport.send_note(2, 3, b"last")
                await one.transport.close()
                await until(lambda: arrived[-1] == (1, 3, b"last"))

        run(test())


class TestLoad:
    @pytest.mark.slow
    def test_a_burst_of_ten_thousand_messages_arrives_in_order_from_one_write(self) -> None:
        async def test() -> None:
            async with hosts(1, 2, limits=Limits(queued_messages=10_000)) as (one, two):
                for term in range(1, 10_001):
                    one.send(term, heartbeat(1, 2, term))
                await until(lambda: len(two.received) == 10_000)
                assert two.received == [(term, heartbeat(1, 2, term)) for term in range(1, 10_001)]
                longest_write = max(connection._longest_write for connection in one.transport._open_ones)
                assert longest_write == one.transport._metrics.sent_bytes, "a quarter of a MiB in one write"
                assert one.unreachable == []

        run(test())

    @pytest.mark.slow
    def test_running_out_of_file_descriptors_is_logged_once_and_accepting_resumes(
        self, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
    ) -> None:
        async def test() -> None:
            accept = socket.socket.accept
            failures = [OSError(24, "Too many open files")] * 2

            def failing(listening: socket.socket) -> object:
                if failures:
                    raise failures.pop()
                return accept(listening)

            async with alone() as one:
                monkeypatch.setattr(socket.socket, "accept", failing)
                async with intruder(one) as wire:
                    wire.send_messages(heartbeat(2, 1))
                    await until(lambda: len(one.received) == 1)

        run(test())
        assert sum("Too many open files" in record.getMessage() for record in caplog.records) == 1

    def test_silent_connections_over_the_handshake_limit_do_not_lock_out_a_peer(self) -> None:
        async def test() -> None:
            async with alone(Limits(handshakes=4)) as one, AsyncExitStack() as silent:
                first = await silent.enter_async_context(stranger(one.address))
                for _ in range(20):
                    await silent.enter_async_context(stranger(one.address))
                async with intruder(one) as wire:
                    wire.send_messages(heartbeat(2, 1))
                    await until(lambda: len(one.received) == 1)
                assert await first.ended()

        run(test())


@pytest.fixture(autouse=True)
def _log_everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "pyraft.host")
