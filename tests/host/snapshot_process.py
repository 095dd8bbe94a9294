"""A node with a durable state, as a process that can be killed: python snapshot_process.py OPTIONS (as JSON).

It prints what it knows of itself as a line of JSON, several times a second. The state is as large as the requests say:
`fill N` adds N pieces of 256 KiB, `add N` adds to a sum that would show a request that was applied twice.
"""

from __future__ import annotations

import asyncio
import json
import logging
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Any

from loop_lag import LoopLag

from pyraft.host import GroupOptions, Host, HostError, HostOptions, Limits, Request, SnapshotReader, SqliteStateMachine

PIECE_BYTES = 256 << 10


class Pieces(SqliteStateMachine):
    """Pieces that no two are equal, and a sum."""

    schema = """
        CREATE TABLE IF NOT EXISTS pieces (id INTEGER PRIMARY KEY, data BLOB NOT NULL);
        CREATE TABLE IF NOT EXISTS sums (id INTEGER PRIMARY KEY, sum INTEGER NOT NULL);
        INSERT OR IGNORE INTO sums VALUES (1, 0);
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.numbers = self._count()
        """How many pieces there are, and the sum. A database that commits would let the event loop wait."""

    def apply_request(self, connection: sqlite3.Connection, request: Request) -> bytes:
        kind, number = request.data.split()
        count, total = self.numbers
        if kind == b"add":
            row = connection.execute("UPDATE sums SET sum = sum + ? RETURNING sum", (int(number),)).fetchone()
            self.numbers = count, row[0]
            return b"%d" % row[0]  # members compare the replies
        self.numbers = count + int(number), total
        for part in range(int(number)):
            seed = blake2b(b"%d %d" % (request.index, part)).digest()
            connection.execute("INSERT INTO pieces (data) VALUES (?)", (seed * (PIECE_BYTES // len(seed)),))
        return b"filled"

    def install_files(self, reader: SnapshotReader) -> None:
        super().install_files(reader)
        self.numbers = self._count()

    def _count(self) -> tuple[int, int]:
        (count,) = self.connection.execute("SELECT max(id) FROM pieces").fetchone()  # which takes no time
        (total,) = self.connection.execute("SELECT sum FROM sums").fetchone()
        return count or 0, total

    def whole_digest(self) -> str:
        """Read all of it."""
        whole = blake2b(digest_size=16)
        for id, data in self.connection.execute("SELECT id, data FROM pieces ORDER BY id"):
            whole.update(b"%d" % id + data)
        return whole.hexdigest()


def resident() -> int:
    """Bytes of memory that this process uses."""
    with open("/proc/self/statm", encoding="ascii") as file:
        return int(file.read().split()[1]) * 4096


async def serve(given: dict[str, Any]) -> None:
    """Be one node until the process ends; on the leader, `writers` add to the sum all the time."""
    directory = Path(given["directory"])
    id = given["id"]
    pieces = Pieces(directory / f"pieces-{id}")
    limits = Limits(
        snapshot_bytes_per_second_out=given["rate"], snapshot_bytes_per_second_made=given["rate"], ping_seconds=2.0
    )
    addresses = {int(id): address for id, address in given["addresses"].items()}
    options = HostOptions(
        cluster="pieces",
        node=id,
        founders=addresses,
        data_dir=directory / f"data-{id}",
        tick_seconds=0.1,
        limits=limits,
    )
    host = await Host.open(options)
    if given.get("only_meets"):
        await asyncio.Event().wait()
    group = await host.open_group(
        "pieces",
        pieces,
        options=GroupOptions(snapshot_entries=given["entries"], catch_up_entries=50, request_seconds=30.0),
    )
    written = 0
    lag = LoopLag()

    async def write() -> None:
        nonlocal written
        while True:
            if group.leader != id or not given["writers"]:
                await asyncio.sleep(0.1)
                continue
            with suppress(HostError):
                await group.propose(b"add 1")
                written += 1

    async def fill() -> None:
        while pieces.numbers[0] < given["pieces"]:
            if group.leader != id:
                await asyncio.sleep(0.1)
                continue
            with suppress(HostError):
                await group.propose(b"fill %d" % min(16, given["pieces"] - pieces.numbers[0]))

    tasks = [asyncio.create_task(lag.watch()), asyncio.create_task(fill())]
    tasks += [asyncio.create_task(write()) for _ in range(given["writers"])]
    while not host.failure.done():
        status = group.status()
        line = {
            "time": time.monotonic(),
            "leader": group.leader,
            "applied": status.applied,
            "first": status.first_index,
            "differing": status.differing,
            "numbers": pieces.numbers,
            "written": written,
            "memory": resident(),
            **lag.as_dict(),
            **host.figures(),
        }
        print(json.dumps(line), flush=True)
        if (directory / f"forget-{id}").exists():
            (directory / f"forget-{id}").unlink()
            lag.longest = 0.0
        if (directory / f"digest-{id}").exists():
            (directory / f"digest-{id}").rename(directory / f"digested-{id}")
            digest = pieces.whole_digest()
            (directory / f"digested-{id}").write_text(digest)
        await asyncio.sleep(0.1)
    for task in tasks:
        task.cancel()
    raise host.failure.result()


class Process:
    """A program of this directory that runs and prints lines of JSON, and the last that it said."""

    def __init__(self, program: str, log: Path, *arguments: str) -> None:
        command = [sys.executable, str(Path(__file__).with_name(program)), *arguments]
        with log.open("ab") as errors:
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True)
        self.last: dict[str, Any] = {}
        self.highest_memory = 0
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            with suppress(ValueError):  # it was killed within a line
                self.last = json.loads(line)
                self.highest_memory = max(self.highest_memory, self.last.get("memory", 0))

    def is_running(self) -> bool:
        return self._process.poll() is None

    def kill(self) -> dict[str, Any]:
        """As a power failure does, but for the disk; return what it said last."""
        self._process.kill()
        self._process.wait()
        self._reader.join()
        assert self._process.stdout is not None
        self._process.stdout.close()
        return self.last


class Nodes:
    """Three founders; node 3 opens its group when a test says so."""

    def __init__(self, directory: Path, addresses: dict[int, str], **given: Any) -> None:
        defaults = {"rate": 0, "entries": 200, "writers": 0, "pieces": 0}
        self.directory = directory
        self.given = {"directory": str(directory), "addresses": addresses, **defaults, **given}
        self.running: dict[int, Process] = {}
        self.sent = 0
        """Bytes of snapshots that were sent by processes that are gone."""

    def start(self, id: int, only_meets: bool = False) -> Process:
        """With `only_meets`, the node lets the others hold their first election, and opens no group."""
        given = json.dumps({**self.given, "id": id, "only_meets": only_meets})
        self.running[id] = Process("snapshot_process.py", self.directory / f"log-{id}", given)
        return self.running[id]

    def kill(self, id: int) -> None:
        self.sent += self.running.pop(id).kill().get("snapshot_sent_bytes", 0)

    def all_sent(self) -> int:
        return self.sent + sum(int(one.last.get("snapshot_sent_bytes", 0)) for one in self.running.values())

    def leader(self) -> int:
        """The leader that all who run agree on; 0 if there is none."""
        leaders: set[int] = {one.last.get("leader", 0) for one in self.running.values()}
        return next(iter(leaders)) if len(leaders) == 1 else 0

    def until(self, condition: Callable[[], Any], seconds: float = 60) -> Any:
        from waiting import blocking_until  # not on the path of the nodes, which run this file as a script

        def check() -> None:
            dead = [id for id, one in self.running.items() if not one.is_running()]
            assert not dead, f"node {dead} has ended: {(self.directory / f'log-{dead[0]}').read_text()[-2000:]}"

        return blocking_until(condition, seconds=seconds, check=check, explain=lambda: f"see {self.directory}")

    def digests(self, seconds: float = 600) -> set[str]:
        """What the states of all who run add up to."""
        for id in self.running:
            (self.directory / f"digest-{id}").touch()
        found = [self.directory / f"digested-{id}" for id in self.running]
        self.until(lambda: all(path.exists() and path.stat().st_size for path in found), seconds)
        assert not any(one.last["differing"] for one in self.running.values())
        return {path.read_text() for path in found}

    def end(self) -> None:
        for id in list(self.running):
            self.kill(id)


def has_all(nodes: Nodes, id: int) -> bool:
    """Whether a node has every piece that there is."""
    return bool(nodes.running[id].last.get("numbers", [0])[0] == nodes.given["pieces"])


if __name__ == "__main__":
    import logging

    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    with suppress(KeyboardInterrupt):
        asyncio.run(serve(json.loads(sys.argv[1])))
