"""Runs the node and the workers of docs/service/clients.md as processes, on a free port."""

import sys
from pathlib import Path

import pytest
from code_blocks import blocks_in
from test_manual_steps import DOCS, check_command
from waiting import blocking_until

from pyraft.processes import Child, Supervisor, free_ports
from pyraft.service import connect
from pyraft.service.config.settings import LOCAL_CLIENTS


@pytest.mark.long
def test_documented_sync_and_async_clients_reach_a_service_whose_leader_only_task_runs(tmp_path, monkeypatch):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    monkeypatch.setenv("PYRAFT_LISTEN", "127.0.0.1:0")
    monkeypatch.setenv("PYRAFT_CLIENT_LISTEN", address)
    monkeypatch.setenv("PYRAFT_ADDRESSES", address)
    blocks = blocks_in((DOCS / "service" / "clients.md").read_text().replace(LOCAL_CLIENTS, address))
    for block in blocks:
        if block.title:
            with (tmp_path / block.title).open("a") as file:
                file.write(block.code)
    serve, console = (block.code for block in blocks if not block.title)
    program, *arguments = serve.split()
    node = Child([str(Path(sys.executable).parent / program), *arguments], log=tmp_path / "node.log", cwd=tmp_path)

    with Supervisor({1: node}) as supervisor, connect(addresses=address, seconds=120) as client:
        supervisor.start(1)
        blocking_until(lambda: client.kv.get("leader") == 1, every=0.1)
        for step in console.split("$ ")[1:]:
            command, _, expected = step.partition("\n")
            check_command(command, expected, tmp_path)
        assert "Traceback" not in supervisor.tail(1, 2000)


@pytest.mark.slow
def test_threaded_example_loses_no_increment(tmp_path, monkeypatch):
    monkeypatch.setenv("PYRAFT_LISTEN", "127.0.0.1:0")
    monkeypatch.setenv("PYRAFT_CLIENT_LISTEN", "127.0.0.1:0")
    [program] = (
        block for block in blocks_in((DOCS / "service" / "clients.md").read_text()) if block.title == "threaded.py"
    )
    (tmp_path / program.title).write_text(program.code)
    check_command("python threaded.py", "10\n", tmp_path)
