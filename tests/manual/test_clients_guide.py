"""Runs the background tasks and the blocking node of docs/service/guide.md as processes, on free ports."""

import asyncio
import sys

import pytest
from code_blocks import code_of
from test_manual_steps import check_command
from waiting import blocking_until

from pyraft.processes import Child, Supervisor, free_ports
from pyraft.service import AsyncClient, connect

PAGE = "docs/service/guide.md"


@pytest.mark.long
def test_sync_and_async_clients_reach_a_service_whose_leader_only_task_runs(tmp_path, monkeypatch):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    monkeypatch.setenv("PYRAFT_LISTEN", "127.0.0.1:0")
    monkeypatch.setenv("PYRAFT_CLIENT_LISTEN", address)
    monkeypatch.setenv("PYRAFT_ADDRESSES", address)
    (tmp_path / "tasks.py").write_text(code_of(PAGE, "tasks.py"))
    node = Child([sys.executable, "-m", "pyraft", "serve", "tasks:app"], log=tmp_path / "node.log", cwd=tmp_path)

    async def read():
        async with AsyncClient() as client:
            return await client.kv.get("settings/colour")

    with Supervisor({1: node}) as supervisor, connect(seconds=120) as client:
        supervisor.start(1)
        blocking_until(lambda: client.kv.get("leader") == 1, every=0.1)
        client.kv.set("settings/colour", "green")
        assert asyncio.run(read()) == "green"
        assert "Traceback" not in supervisor.tail(1, 2000)


@pytest.mark.slow
def test_threaded_example_loses_no_increment(tmp_path, monkeypatch):
    monkeypatch.setenv("PYRAFT_LISTEN", "127.0.0.1:0")
    monkeypatch.setenv("PYRAFT_CLIENT_LISTEN", "127.0.0.1:0")
    (tmp_path / "threaded.py").write_text(code_of(PAGE, "threaded.py"))
    check_command("python threaded.py", "10\n", tmp_path)
