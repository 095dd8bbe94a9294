"""The chaos run's fault proxy, its checks of contended keys and of leases, and its timeline SVG."""

from __future__ import annotations

import asyncio
import os
import random
import re
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from xml.etree import ElementTree

import pytest
from store_node import run, serving
from waiting import until

from examples.raftexample.chaos import holders
from examples.raftexample.chaos.calls import Call, Outcome, Read, Result, State, Step, Transaction, Write
from examples.raftexample.chaos.disks import Disks
from examples.raftexample.chaos.links import Links
from examples.raftexample.chaos.rivals import Contest, Rivals, check_contest
from examples.raftexample.chaos.run import check_exercised
from examples.raftexample.chaos.tenancy import Tenancy
from examples.raftexample.chaos.timeline import COLOURS, Timeline
from examples.raftexample.client import Client, UnknownOutcomeError
from examples.raftexample.cluster import Cluster
from pyraft.host.net.frames import Lane, encode_hello
from pyraft.host.net.nodes import Hello, Node
from pyraft.net.framing import Kind, encode_frame
from rafttest.linearizability import Operation


@dataclass
class Talk:
    """A connection of node 1 to node 2, and what node 2 has heard."""

    links: Links
    writer: asyncio.StreamWriter
    reader: asyncio.StreamReader
    answering: asyncio.StreamWriter
    heard: bytearray = field(default_factory=bytearray)


@asynccontextmanager
async def talking(lane: Lane) -> AsyncIterator[Talk]:
    links = Links()
    answering: asyncio.Queue[asyncio.StreamWriter] = asyncio.Queue()
    heard = bytearray()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answering.put_nowait(writer)
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                heard.extend(data)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    entrance = links.open_entrance(2, server.sockets[0].getsockname()[1])
    reader, writer = await asyncio.open_connection("127.0.0.1", entrance)
    node = Node(id=1, address="127.0.0.1:1", client="", directory=1, incarnation=1, nonce=1)
    hello = encode_hello(Kind.HELLO, lane, Hello(cluster="c", cluster_id="", to=2, node=node))
    writer.write(hello[:5])
    await asyncio.sleep(0)
    writer.write(hello[5:])
    try:
        async with asyncio.timeout(10):
            talk = Talk(links, writer, reader, await answering.get(), heard)
        await until(lambda: bytes(heard) == hello)
        heard.clear()
        yield talk
    finally:
        writer.close()
        await links.close()
        server.close()
        await server.wait_closed()
        for one in (writer, talk.answering):
            one.close()
            with suppress(ConnectionError):
                await one.wait_closed()


class TestLinks:
    def test_link_cut_in_one_direction_holds_that_data_until_healed_and_passes_the_other_direction(self) -> None:
        async def scenario() -> None:
            async with talking(Lane.MESSAGES) as talk:
                with talk.links.cut([(1, 2)]):
                    talk.writer.write(b"are you there?")
                    talk.answering.write(b"hello")
                    assert await talk.reader.readexactly(5) == b"hello"
                    assert not talk.heard
                await until(lambda: bytes(talk.heard) == b"are you there?")

        run(scenario())

    @pytest.mark.parametrize("how", ["goes on", "breaks off"])
    def test_fault_proxy_pauses_a_snapshot_transfer_before_the_chosen_chunk(self, how: str) -> None:
        piece = encode_frame(Kind.PIECE, bytes(5000))
        offer = encode_frame(Kind.OFFER, bytes(300))

        async def scenario() -> None:
            async with talking(Lane.SNAPSHOT) as talk:
                with talk.links.trap(to=2, piece=2) as trap:
                    talk.writer.write(offer + piece)
                    await until(lambda: len(talk.heard) == len(offer + piece))
                    assert not trap.caught.is_set()
                    talk.writer.write(piece[:100])
                    async with asyncio.timeout(10):
                        await trap.caught.wait()
                    assert trap.sender == 1
                    talk.writer.write(piece[100:])
                    if how == "breaks off":
                        trap.break_off()
                        with suppress(ConnectionError):
                            assert await talk.reader.read() == b""
                    assert len(talk.heard) == len(offer + piece)
                if how == "goes on":
                    await until(lambda: bytes(talk.heard) == offer + piece + piece)

        run(scenario())


def history(*operations: tuple[Call, Result | None, float, float]) -> Contest:
    return Contest("k", [Operation(*operation) for operation in operations])


ONE, TWO = Write("k", b"1", None), Write("k", b"2", None)
SWAP = Write("k", b"3", 5)
READ = Read("k")
NEVER = float("inf")
AT_5, AT_6, ABSENT = State(b"1", 5), State(b"4", 6), State()
PUT_OR_CLEAR = Transaction("k", 5, b"4", Step.CLEAR)
KEEP_OR_PUT = Transaction("k", 4, Step.KEEP, b"4")


class TestRivals:
    @pytest.mark.parametrize(
        ("contest", "is_right"),
        [
            pytest.param(history((ONE, 5, 0, 1), (READ, State(b"1", 5), 2, 3)), True, id="a read after a write"),
            pytest.param(history((ONE, 5, 0, 1), (READ, State(), 2, 3)), False, id="a write that is lost"),
            pytest.param(history((ONE, 5, 0, 1), (READ, State(b"1", 6), 2, 3)), False, id="a write done twice"),
            pytest.param(history((READ, State(b"1", 5), 2, 3)), False, id="a write that was refused, and done"),
            pytest.param(history((ONE, None, 0, NEVER), (READ, State(b"1", 5), 2, 3)), True, id="an answer lost"),
            pytest.param(history((ONE, 5, 0, 1), (SWAP, 6, 2, 3)), True, id="compare and set"),
            pytest.param(history((ONE, 4, 0, 1), (SWAP, 6, 2, 3)), False, id="set without being equal"),
            pytest.param(history((ONE, 4, 0, 1), (SWAP, -4, 2, 3)), True, id="not equal, and not set"),
            pytest.param(history((ONE, 5, 0, 1), (SWAP, -5, 2, 3)), False, id="equal, and not set"),
            pytest.param(history((SWAP, 0, 0, 1), (ONE, 5, 2, 3)), True, id="absent, and not set"),
            pytest.param(
                history((ONE, 5, 0, 9), (TWO, 6, 0, 9), (READ, State(b"2", 6), 1, 2), (READ, State(b"1", 5), 3, 4)),
                False,
                id="a read that goes back",
            ),
            pytest.param(
                history((ONE, 5, 0, 1), (Write("k", None, 5), 6, 2, 3), (READ, State(), 4, 5)), True, id="deleted"
            ),
        ],
    )
    def test_history_checker_accepts_operations_on_a_shared_key_only_if_they_are_linearizable(
        self, contest: Contest, is_right: bool
    ) -> None:
        assert (check_contest(contest) == "") == is_right


class TestTransactionsOfRivals:
    @pytest.mark.parametrize(
        ("call", "outcome", "is_right"),
        [
            pytest.param(PUT_OR_CLEAR, Outcome(True, AT_5, 0, AT_6, 6), True, id="do"),
            pytest.param(KEEP_OR_PUT, Outcome(False, AT_5, 0, AT_6, 6), True, id="else"),
            pytest.param(PUT_OR_CLEAR, Outcome(False, AT_5, 1, ABSENT, 6), False, id="else, though equal"),
            pytest.param(KEEP_OR_PUT, Outcome(True, AT_5, 0, AT_5, 5), False, id="do, though not equal"),
            pytest.param(KEEP_OR_PUT, Outcome(True, AT_5, 0, AT_6, 6), False, id="else, reported as do"),
            pytest.param(KEEP_OR_PUT, Outcome(False, ABSENT, 0, AT_6, 6), False, id="a stale get"),
            pytest.param(PUT_OR_CLEAR, Outcome(True, AT_5, 0, AT_5, 6), False, id="a get that misses its branch"),
            pytest.param(PUT_OR_CLEAR, Outcome(True, AT_5, 0, State(b"4", 5), 5), False, id="no new revision"),
        ],
    )
    def test_transaction_must_take_the_right_branch_and_read_the_right_values(self, call, outcome, is_right):
        assert (check_contest(history((ONE, 5, 0, 1), (call, outcome, 2, 3))) == "") == is_right

    @pytest.mark.parametrize(("deleted", "left", "is_right"), [(2, ABSENT, True), (1, ABSENT, False), (2, AT_6, False)])
    def test_deletion_of_a_prefix_must_count_and_remove_the_key_and_its_twin(self, deleted, left, is_right):
        put = (PUT_OR_CLEAR, Outcome(True, AT_5, 0, AT_6, 6), 2, 3)
        clear = (PUT_OR_CLEAR, Outcome(False, AT_6, deleted, ABSENT, 7), 4, 5)
        assert (check_contest(history((ONE, 5, 0, 1), put, clear, (READ, left, 6, 7))) == "") == is_right

    @pytest.mark.parametrize(
        ("first", "read", "is_right"),
        [(5, AT_5, True), (5, AT_6, True), (5, ABSENT, False), (None, AT_6, True), (4, AT_6, False), (4, ABSENT, True)],
    )
    def test_transaction_without_an_answer_may_have_run_only_a_branch_that_its_condition_allows(
        self, first, read, is_right
    ):
        lost = (PUT_OR_CLEAR, None, 2, NEVER)
        contest = history((ONE, first, 0, 1 if first else NEVER), lost, (READ, read, 4, 5))
        assert (check_contest(contest) == "") == is_right

    @pytest.mark.slow
    @pytest.mark.parametrize("fault", ["none", "loses answers", "miscounts"])
    def test_rivals_accept_a_real_store_and_notice_a_wrong_result(self, tmp_path, fault):
        rng = random.Random(1)

        class Faulty(Client):
            async def run(self, node, transaction, **options):
                answer = await super().run(node, transaction, **options)
                if fault == "loses answers" and rng.random() < 0.1:
                    raise UnknownOutcomeError
                for result in answer.get("results", []):
                    if fault == "miscounts" and "deleted" in result:
                        result["deleted"] += 1
                return answer

        async def scenario():
            async with (
                serving(tmp_path) as ask,
                Faulty({1: ask.base}) as client,
                Rivals(client, lambda: [1], lambda: Cluster([ask.base]), rng) as rivals,
            ):
                rivals.begin(clients=2, clusters=1)
                await until(lambda: min(rivals.counts.values()) >= 15)
                await rivals.stop()
                assert ("is illegal" in await rivals.end([1])) == (fault == "miscounts")

        run(scenario())


class TestTenancy:
    @pytest.mark.parametrize(
        ("seen", "wrong"),
        [
            ([("saw_alive", 11), ("saw_keys", [b"a", b"b"], 11, 12), ("saw_gone", 13), ("saw_keys", [], 14, 15)], ""),
            ([("saw_gone", 10), ("saw_alive", 9), ("saw_keys", [b"a", b"b"], 9, 11)], ""),
            ([("saw_deletion", 7, 10), ("saw_deletion", 7, 11)], ""),
            ([("saw_gone", 9.9)], "0.100 s early"),
            ([("saw_keys", [], 8, 9)], "early"),
            ([("saw_deletion", 7, 9)], "early"),
            ([("promise", 12), ("saw_gone", 11)], "early"),
            ([("saw_gone", 11), ("promise", 12)], "early"),
            ([("saw_gone", 10), ("saw_keys", [b"a", b"b"], 11, 12)], "outlived"),
            ([("saw_keys", [], 10, 11), ("saw_alive", 12)], "is there after"),
            ([("saw_keys", [b"a"], 10, 11)], "gone without"),
            ([("saw_deletion", 7, 10), ("saw_deletion", 8, 10)], "several revisions"),
        ],
    )
    def test_lease_must_last_as_promised_and_end_together_with_its_keys(self, seen, wrong):
        tenancy = Tenancy(1, "p/", promised_until=10, attached={b"a", b"b"})
        for name, *arguments in seen:
            getattr(tenancy, name)(*arguments)
        assert [wrong in one for one in tenancy.violations] == [True] * bool(wrong)

    @pytest.mark.parametrize(("gone_at", "is_early"), [(4, True), (6, False)])
    def test_lease_may_end_early_only_after_its_revocation_was_sent(self, gone_at, is_early):
        tenancy = Tenancy(1, "p/", promised_until=10, revoked_at=5)
        tenancy.saw_gone(gone_at)
        assert bool(tenancy.violations) == is_early


class Careless(Client):
    """Makes a sound store look like one with a `fault`."""

    fault = ""

    async def grant(self, node, ttl):
        return await super().grant(node, 3600 if self.fault == "never expires" else ttl)

    async def renew(self, node, lease):
        return await (self.revoke if self.fault == "ends early" else super().renew)(node, lease)

    async def put(self, node, key, value, *, lease):
        return await super().put(node, key, value, lease=0 if self.fault == "keeps keys" else lease)

    async def revoke(self, node, lease):
        if self.fault == "deletes one by one":
            for key in (await self.lease(node, lease))["keys"][:1]:
                await self.delete(node, key)
        return await super().revoke(node, lease)


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "found"),
    [
        ("none", "^$"),
        ("ends early", "s early"),
        ("keeps keys", "outlived"),
        ("deletes one by one", "several revisions"),
        ("never expires", "have not ended"),
    ],
)
def test_holders_accept_a_real_store_and_notice_each_fault_of_its_leases(tmp_path, monkeypatch, fault, found):
    monkeypatch.setattr(Careless, "fault", fault)
    if fault == "never expires":
        monkeypatch.setattr(holders, "ENDS_SECONDS", 1.0)

    async def scenario():
        async with (
            serving(tmp_path) as ask,
            Careless({1: ask.base}) as client,
            holders.Holders(client, lambda: [1], lambda: Cluster([ask.base]), random.Random(1)) as held,
        ):
            held.begin(holders=9)
            needed = ["renewals"] if fault == "never expires" else holders.COUNTED if fault == "none" else []
            while not held.check() and not (needed and all(held.counts[name] for name in needed)):
                await asyncio.sleep(0.01)
            assert re.search(found, await held.end())

    run(scenario())


def test_only_a_long_run_fails_for_a_count_of_zero():
    assert check_exercised({"renewals": 0, "transactions": 3}, 60) == "in 60 s there were no renewals"
    assert check_exercised({"renewals": 0, "transactions": 3}, 59) == ""
    assert check_exercised({"renewals": 1, "transactions": 3}, 60) == ""


class TestTimeline:
    def test_timeline_svg_shows_node_states_faults_and_write_counts(self) -> None:
        now = 100.0
        timeline = Timeline(lambda: now)
        for writes, states, marks in [
            (0, {1: "leads", 2: "follows"}, []),
            (7, {1: "down", 2: "leads"}, [(1, "kill"), (2, "join")]),
            (9, {2: "leads", 3: "starting"}, []),
            (9, {2: "leads", 3: "follows"}, []),
        ]:
            timeline.add(writes, states, marks)
            now += 1
        assert [(span.id, span.state, span.begin) for span in timeline.spans] == [
            (1, "leads", 0),
            (2, "follows", 0),
            (1, "down", 1),
            (2, "leads", 1),
            (3, "starting", 2),
            (3, "follows", 3),
        ]
        picture = ElementTree.fromstring(timeline.draw("a <title>"))
        said = [one.text for one in picture.iter("{http://www.w3.org/2000/svg}title")]
        assert "node 1 leads, 0.0 to 1.0 s" in said
        assert said.count("kill") == 1
        assert "7 writes in second 1" in said
        texts = [one.text for one in picture.iter("{http://www.w3.org/2000/svg}text")]
        assert {"a <title>", *COLOURS} <= set(texts)

    def test_empty_timeline_draws_well_formed_svg(self) -> None:
        ElementTree.fromstring(Timeline().draw("nothing"))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["My Projects", "run-12:00"])
def test_disk_fault_library_is_preloaded_even_if_its_path_has_a_space_or_colon(tmp_path, name):
    (tmp_path / name).mkdir()
    if not (variables := Disks(tmp_path / name).environment):
        pytest.skip("needs Linux and a C compiler")
    assert b"faulty_disk.so" in subprocess.check_output(["cat", "/proc/self/maps"], env=os.environ | variables)


@pytest.mark.slow
@pytest.mark.parametrize("compiler", ["cc -D_FILE_OFFSET_BITS=64 -D_TIME_BITS=64", "musl-gcc"])
def test_disk_fault_library_compiles_with_64_bit_time_and_with_musl(tmp_path, monkeypatch, compiler):
    name, _, flags = compiler.partition(" ")
    if sys.platform != "linux" or not (program := shutil.which(name)):
        pytest.skip(f"needs Linux and {name}")
    (tmp_path / "cc").write_text(f'#!/bin/sh\nexec "{program}" {flags} "$@"\n')
    (tmp_path / "cc").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert Disks(tmp_path).environment
