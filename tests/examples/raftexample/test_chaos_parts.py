"""The chaos run's fault proxy, its linearizability checker for contended keys, and its timeline SVG."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from xml.etree import ElementTree

import pytest
from store_node import run
from waiting import until

from examples.raftexample.chaos.disks import Disks
from examples.raftexample.chaos.links import Links
from examples.raftexample.chaos.rivals import Contest, Read, State, Write, check_contest
from examples.raftexample.chaos.timeline import COLOURS, Timeline
from pyraft.host.net.frames import Kind, Lane, encode_frame, encode_hello
from pyraft.host.net.nodes import Hello, Node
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


def history(*operations: tuple[Read | Write, State | int | None, float, float]) -> Contest:
    return Contest("k", [Operation(*operation) for operation in operations])


ONE, TWO = Write("k", b"1", None), Write("k", b"2", None)
SWAP = Write("k", b"3", 5)
READ = Read("k")
NEVER = float("inf")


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
