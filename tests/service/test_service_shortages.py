"""A service that lacks threads, or cannot read its files."""

import asyncio
import errno
import os
import subprocess
import sys
from unittest import mock

import pytest
from thread_limit import NAMES_THE_LIMIT

from pyraft.host import LogError
from pyraft.host.log.tail import TailStorage
from pyraft.processes import free_ports
from pyraft.service import Service, Settings

REFUSES = """
import threading

def refuse(thread):
    raise RuntimeError("can't start new thread")
"""


def run_program(program, directory):
    environment = {"PYRAFT_DATA_DIR": str(directory), "PYRAFT_LISTEN": f"127.0.0.1:{free_ports(1)[0]}"}
    command = [sys.executable, "-c", REFUSES + program]
    return subprocess.run(
        command, env=os.environ | environment, capture_output=True, text=True, timeout=60, check=False
    )


def service_in(directory, **more):
    return Service(settings=Settings(data_dir=directory, listen=f"127.0.0.1:{free_ports(1)[0]}", **more))


@pytest.mark.slow
@pytest.mark.parametrize("error", [LogError("reading old entries", os.strerror(errno.EIO)), MemoryError()], ids=repr)
def test_replay_that_fails_to_read_does_not_advise_deleting_the_directory(tmp_path, error):
    async def scenario():
        app = service_in(tmp_path, tick_seconds=0.01)
        await (await app.start()).kv.set("key", 1)
        await app.stop()
        with mock.patch.object(TailStorage, "entries", side_effect=error), pytest.raises(type(error)) as raised:
            await app.start()
        assert "delete" not in f"{raised.value} {getattr(raised.value, '__notes__', '')}"

    asyncio.run(scenario())


@pytest.mark.slow
def test_failed_node_that_gets_no_timer_ends_its_process_at_once(tmp_path):
    program = """
import asyncio
from pyraft.service import Service

async def main():
    app = Service()
    async with app.lifespan():
        threading.Thread.start = refuse
        app.node.host.fail(OSError("no thread for a commit"))
        await asyncio.sleep(20)
        print("still running")

asyncio.run(main())
"""
    done = run_program(program, tmp_path)
    assert (done.returncode, done.stdout) == (1, "")
    assert "the process ends" in done.stderr


@pytest.mark.slow
def test_serve_with_one_thread_exits_with_a_message_that_names_the_limit(tmp_path):
    program = """
import sys
from pyraft.__main__ import main

def start_once(thread, start=threading.Thread.start):
    threading.Thread.start = refuse
    start(thread)

threading.Thread.start = start_once
sys.exit(main(["serve"]))
"""
    done = run_program(program, tmp_path)
    assert done.returncode == 1
    assert NAMES_THE_LIMIT in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr
