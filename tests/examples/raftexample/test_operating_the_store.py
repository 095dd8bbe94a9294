"""The commands of examples/raftexample/operating.md, run in a shell."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from code_blocks import blocks_of, code_of

from pyraft.processes import free_ports

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "examples" / "raftexample" / "operating.md"


def script() -> str:
    """The commands of the page, at ports that are free here; a node that was killed is gone before its directory is."""
    text = "\n".join(block.code for block in blocks_of(PAGE, "sh"))
    ports = sorted(set(re.findall(r":(9\d{3})\b|--port (9\d{3})", text)))
    names = [one or other for one, other in ports]
    for port, name in enumerate(names, free_ports(len(names))[0]):
        text = re.sub(rf"\b{name}\b", f"<{port}>", text)
    text = re.sub(r"<(\d+)>", r"\1", text)
    text = re.sub(r"\braftexample (?=serve|ctl)", f"{sys.executable} -m examples.raftexample ", text)
    text = text.replace(" serve ", " serve --tick-ms 50 ").replace(" ctl ", " ctl --timeout 60 ")
    return re.sub(r"^(kill -9 (.*))$", r"\1; wait \2 || true", text, flags=re.MULTILINE)


def run_in_shell(commands: str, tmp_path: Path) -> list[str]:
    """Expect all commands to succeed, and return the lines that they print."""
    with (tmp_path / "output").open("wb") as output, (tmp_path / "log").open("wb") as log:
        shell = subprocess.Popen(
            ["bash", "-exc", commands],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=log,
            start_new_session=True,
        )
        try:
            code = shell.wait(timeout=240)
        finally:
            os.killpg(shell.pid, signal.SIGKILL)  # the shell, and the nodes that it has started
            shell.wait()
    assert code == 0, (tmp_path / "log").read_text()[-5000:]
    return (tmp_path / "output").read_text().splitlines()


@pytest.mark.long
def test_commands_of_the_operations_guides_succeed_and_keep_the_data(tmp_path: Path) -> None:
    lines = run_in_shell(script(), tmp_path)
    values = [line for line in lines if line in ("green", "blue")]
    assert values == ["blue"] * 4, "after all have moved; in staging; from the survivor; after its recovery"
    assert [line.split()[:2] for line in lines[-2:]] == [["4", "leader"], ["5", "follower"]]


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")
def test_block_for_several_machines_forms_one_cluster_that_serves_at_each_address(tmp_path: Path) -> None:
    """The machines are 127.0.0.11 to 127.0.0.13. They use the same ports, so each must keep to its own address."""
    peer_port, port = free_ports(2)
    lines = [f'raftexample() {{ "{sys.executable}" -m examples.raftexample "$@"; }}']
    for id in (1, 2, 3):
        block = re.sub(r"(--id |--bind 10\.0\.0\.)1", rf"\g<1>{id}", code_of(PAGE, "On machine 1"))
        block = block.replace("10.0.0.", "127.0.0.1").replace(":9021", f":{peer_port}")
        lines.append(f"(mkdir {id}; cd {id}; {block.strip()} --port {port}) >&2 &")
    for id, command in (1, "put colour green"), (2, "get colour"), (3, "get colour"):
        lines.append(f"raftexample ctl --timeout 60 --endpoints 127.0.0.1{id}:{port} {command}")
    assert run_in_shell("\n".join(lines), tmp_path)[-2:] == ["green", "green"]
