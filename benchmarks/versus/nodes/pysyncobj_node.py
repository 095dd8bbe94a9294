"""A node of PySyncObj that counts requests, and loads itself when asked to, as `library_node.py` does.

It has a journal and a dump file, which is as durable as PySyncObj gets. The journal is a mapped file that it syncs only
when it closes, and it never syncs its term, its vote or its dump. So a write survives a killed process, but not a power
failure, and no request waits for the disk.

By default it sends appends every 100 ms, and that wait would be all that is measured. Here a lone caller's requests are
sent at once, and those of many callers in a batch each millisecond. The callers are callbacks in its own thread.
"""

from __future__ import annotations

import argparse
import json
import time
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated  # type: ignore[import-untyped]

_BATCH_SECONDS: Final = 0.001


class Counter(SyncObj):  # type: ignore[misc]
    """Replies with the number of requests so far."""

    def __init__(self, own: str, others: list[str], directory: Path) -> None:
        settings = SyncObjConf(
            journalFile=str(directory / "journal"),
            fullDumpFile=str(directory / "dump"),
            appendEntriesUseBatch=False,  # Only then does it make the pipe that wakes its thread.
            connectionRetryTime=0.1,
        )
        super().__init__(own, others, settings)
        self.applied = 0

    @replicated  # type: ignore[untyped-decorator]
    def count(self, _value: bytes) -> int:
        """Count a request."""
        self.applied += 1
        return self.applied


def run(counter: Counter, job: dict[str, Any]) -> dict[str, object]:
    """Keep `clients` requests waiting, and count the answers."""
    value, before, answered, is_over = bytes(job["value_bytes"]), counter.applied, 0, False
    ended: SimpleQueue[int] = SimpleQueue()

    def on_answer(_count: int | None, outcome: int) -> None:
        nonlocal answered
        answered += 1
        if is_over or outcome != FAIL_REASON.SUCCESS:
            ended.put(outcome)
        else:
            counter.count(value, callback=on_answer)

    settings, defaults, is_batched = counter.conf, SyncObjConf(), job["clients"] > 1
    settings.appendEntriesUseBatch = is_batched
    settings.appendEntriesPeriod = _BATCH_SECONDS if is_batched else defaults.appendEntriesPeriod
    settings.autoTickPeriod = _BATCH_SECONDS if is_batched else defaults.autoTickPeriod
    for _ in range(job["clients"]):
        counter.count(value, callback=on_answer)
    time.sleep(job["warm_up_seconds"])
    warm, start = answered, time.perf_counter()
    time.sleep(job["seconds"])
    rate = (answered - warm) / (time.perf_counter() - start)
    is_over = True
    outcomes = {ended.get() for _ in range(job["clients"])}
    if outcomes != {FAIL_REASON.SUCCESS} or counter.applied - before != answered:
        return {"error": f"{answered} requests ended with {outcomes}, and {counter.applied - before} were applied"}
    return {"a_second": rate, "requests": answered}


def main() -> None:
    """Run a node, and answer GET /leader and POST /load."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--id", type=int, required=True)
    parser.add_argument("--peers", required=True, help="the addresses of all nodes, by id, with commas")
    parser.add_argument("--control", required=True, help="where to listen for the benchmark")
    parser.add_argument("--data-dir", type=Path, required=True)
    options = parser.parse_args()
    options.data_dir.mkdir(exist_ok=True)
    peers = options.peers.split(",")
    own = peers[options.id - 1]
    counter = Counter(own, [peer for peer in peers if peer != own], options.data_dir)

    class Control(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            leader = counter.getStatus()["leader"]
            self.answer(peers.index(leader.id) + 1 if leader else 0)

        def do_POST(self) -> None:
            self.answer(run(counter, json.loads(self.rfile.read(int(self.headers["Content-Length"])))))

        def answer(self, found: object) -> None:
            self.send_response(HTTPStatus.OK)
            self.end_headers()
            self.wfile.write(json.dumps(found).encode())

    address, _, port = options.control.rpartition(":")
    HTTPServer((address, int(port)), Control).serve_forever()


if __name__ == "__main__":
    main()
