"""The longest write through a follower of examples/own_loop while its leader is stopped or killed.

Three processes run on loopback. Four clients write through the followers, each write with an Idempotency-Key.
"""

from __future__ import annotations

import argparse
import re
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from threading import Event
from typing import Final
from uuid import uuid4

from benchmarks.builds import ROOT
from pyraft.processes import free_ports

_TARGET_SECONDS: Final = {signal.SIGTERM: 1.0, signal.SIGKILL: 3.0}
_LOAD_SECONDS: Final = 0.5
"""How long the clients write before the signal, and after the leader has ended."""
_START_SECONDS: Final = 30.0


def write(port: int) -> float:
    """Write until a node answers with 204, and return how long that took. Raises TimeoutError."""
    begin, headers = time.monotonic(), {"Idempotency-Key": uuid4().hex}
    while time.monotonic() < begin + _START_SECONDS:
        with suppress(ConnectionError), closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("PUT", "/key", b"value", headers)
            if connection.getresponse().status == 204:
                return time.monotonic() - begin
        time.sleep(0.01)
    raise TimeoutError(f"the node on port {port} takes no write")


def longest_write(home: Path, signal_number: int) -> float:
    """Run a cluster in `home`, send its leader the signal, and return the seconds of the longest write."""
    ports = free_ports(6)
    cluster = ",".join(f"127.0.0.1:{port}" for port in ports[3:])
    is_over = Event()

    def keep_writing(port: int) -> float:
        longest = 0.0
        while not is_over.is_set():
            longest = max(longest, write(port))
        return longest

    with ExitStack() as stack:
        nodes = []
        for place, port in enumerate(ports[:3]):
            flags = [f"--id={place + 1}", f"--cluster={cluster}", f"--port={port}", f"--data-dir={home / str(place)}"]
            flags.append("--first-start")
            log = stack.enter_context((home / f"{place}.log").open("w"))
            node = subprocess.Popen([sys.executable, "-m", "examples.own_loop", *flags], cwd=ROOT, stderr=log)
            nodes.append(stack.enter_context(node))
            stack.callback(node.kill)
        for port in ports[:3]:
            write(port)
        logs = [(home / f"{place}.log").read_text() for place in range(3)]
        _, leader = max((int(term), at) for at in range(3) for term in re.findall(r"leader at term (\d+)", logs[at]))

        pool = stack.enter_context(ThreadPoolExecutor(4))
        stack.callback(is_over.set)
        clients = [pool.submit(keep_writing, ports[place]) for place in range(3) if place != leader for _ in range(2)]
        time.sleep(_LOAD_SECONDS)
        nodes[leader].send_signal(signal_number)
        nodes[leader].wait()
        time.sleep(_LOAD_SECONDS)
        is_over.set()
        return max(client.result() for client in clients)


def main() -> int:
    """Print the longest write of each run. Return 1 if one has missed its target."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.own_loop_failover", description=__doc__)
    parser.add_argument("--runs", type=int, default=5, help="clusters for each signal (default: %(default)s)")
    runs: int = parser.parse_args().runs
    is_missed = False
    for signal_number, target in _TARGET_SECONDS.items():
        print(f"{signal_number.name}, target {target:g} s:", end="", flush=True)
        for _ in range(runs):
            with tempfile.TemporaryDirectory() as home:
                seconds = longest_write(Path(home), signal_number)
            is_missed |= seconds >= target
            print(f" {seconds:.2f}", end="", flush=True)
        print()
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
