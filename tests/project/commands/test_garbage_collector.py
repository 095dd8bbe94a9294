"""The commands that run a node tune the garbage collector; the library leaves the process alone."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from pyraft.processes import free_ports

ROOT: Final = Path(__file__).parents[3]

COMMAND: Final = """
import gc, os, runpy, sys, threading, time

def watch():
    while gc.get_threshold()[0] != 50_000:
        time.sleep(0.01)
    print("frozen:", gc.get_freeze_count() > frozen, flush=True)
    os._exit(0)

frozen = gc.get_freeze_count()
threading.Thread(target=watch, daemon=True).start()
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""
LIBRARY: Final = """
import asyncio, gc

before = gc.get_threshold(), gc.get_freeze_count(), gc.isenabled()
from pyraft.host import new_event_loop
from pyraft.service import Service

async def main():
    service = Service()
    await (await service.start()).group.read()
    print("the same:", before == (gc.get_threshold(), gc.get_freeze_count(), gc.isenabled()))
    await service.stop()

with asyncio.Runner(loop_factory=new_event_loop) as runner:
    runner.run(main())
"""
THRESHOLDS: Final = """
import gc
from pyraft.host import tune_garbage_collector

for young in (700, 90_000, 0):
    gc.set_threshold(young, 7)
    tune_garbage_collector()
    print(*gc.get_threshold()[:2])
"""


def output(folder: Path, program: str, arguments: str = "") -> str:
    """Run a program whose `arguments` may name the free addresses {0} and {1}; return what it has printed."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    settings = {
        "PYTHONPATH": str(ROOT),
        "PYRAFT_NODE": "1",
        "PYRAFT_FOUNDERS": f"1={addresses[0]}",
        "PYRAFT_CLIENT_LISTEN": addresses[1],
        "PYRAFT_ADMIN_LISTEN": addresses[2],
    }
    command = [sys.executable, "-c", program, *arguments.format(*addresses).split()]
    ended = subprocess.run(
        command, cwd=folder, env=os.environ | settings, capture_output=True, text=True, timeout=60, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    "arguments",
    [
        "examples.raftexample serve --cluster http://{0} --port 0",
        "examples.shardkv serve --id 1 --cluster 1={0} --servers {1} --listen {1}",
        "pyraft serve",
    ],
    ids=["raftexample", "shardkv", "pyraft"],
)
def test_serve_command_tunes_the_garbage_collector(tmp_path: Path, arguments: str) -> None:
    assert "frozen: True" in output(tmp_path, COMMAND, arguments)


@pytest.mark.long
def test_service_started_as_a_library_leaves_the_garbage_collector_unchanged(tmp_path: Path) -> None:
    assert "the same: True" in output(tmp_path, LIBRARY)


@pytest.mark.slow
def test_gc_tuning_raises_a_low_collection_threshold_but_leaves_a_higher_or_zero_threshold_unchanged(
    tmp_path: Path,
) -> None:
    assert output(tmp_path, THRESHOLDS).splitlines() == ["50000 7", "90000 7", "0 7"]
