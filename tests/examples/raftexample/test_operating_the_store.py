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
GROW = """
raftexample serve --id 5 --join http://127.0.0.1:9024 --listen http://127.0.0.1:9025 --port 9125 &
raftexample ctl add 5 http://127.0.0.1:9025
until raftexample ctl status; do sleep 1; done
"""
MOVE_ALL = """
kill $NODE1 $NODE2 $NODE3; wait $NODE1 $NODE2 $NODE3
JOIN=http://127.0.0.1:9041,http://127.0.0.1:9042,http://127.0.0.1:9043
raftexample serve --id 1 --join $JOIN --advertise http://127.0.0.1:9041 --port 9141 &
raftexample serve --id 2 --join $JOIN --advertise http://127.0.0.1:9042 --port 9142 &
raftexample serve --id 3 --join $JOIN --advertise http://127.0.0.1:9043 --port 9143 &
raftexample ctl --endpoints http://127.0.0.1:9141,http://127.0.0.1:9142,http://127.0.0.1:9143 get colour
"""
INSECURE = """
CLUSTER=http://10.0.0.1:9021,http://10.0.0.2:9021,http://10.0.0.3:9021
raftexample serve --id 1 --cluster $CLUSTER --bind 10.0.0.1 --insecure
"""


def script(text: str) -> str:
    """The commands at ports that are free here; a node that was killed is gone before its directory is."""
    ports = sorted(set(re.findall(r":(9\d{3})\b|--port (9\d{3})", text)))
    names = [one or other for one, other in ports]
    for port, name in enumerate(names, free_ports(len(names))[0]):
        text = re.sub(rf"\b{name}\b", f"<{port}>", text)
    text = re.sub(r"<(\d+)>", r"\1", text)
    text = re.sub(r"\braftexample (?=serve|ctl|restore)", f"{sys.executable} -m examples.raftexample ", text)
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
    lines = run_in_shell(script("\n".join(block.code for block in blocks_of(PAGE, "sh")) + GROW), tmp_path)
    values = [line for line in lines if line in ("green", "blue")]
    assert values == ["green", "blue", "blue"], "in the restored store; from the survivor; after its recovery"
    roles = dict(line.split()[:2] for line in lines[-2:])
    assert (list(roles), sorted(roles.values())) == (["4", "5"], ["follower", "leader"])


@pytest.mark.long
def test_all_nodes_move_at_once(tmp_path: Path) -> None:
    assert run_in_shell(script(code_of(PAGE, "Start") + MOVE_ALL), tmp_path)[-1] == "green"


several_addresses = pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")


def on_machine(id: int, commands: str) -> str:
    """Return a line that runs commands in the background, in a machine's directory and with its id and address."""
    block = re.sub(r"(--id |node\.sh |--bind 10\.0\.0\.)1", rf"\g<1>{id}", commands)
    return f"(mkdir -p {id}; cd {id}; unset ${{!RAFTEXAMPLE_*}}; {block.strip()} --port 9121) >&2 &"


def run_on_loopback(lines: list[str], tmp_path: Path) -> list[str]:
    """The machines are 127.0.0.11 to 127.0.0.14. They use the same ports, so each must keep to its own address."""
    command = tmp_path / "raftexample"
    command.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m examples.raftexample "$@"\n')
    command.chmod(0o755)
    ports = dict(zip(("9021", "9121"), free_ports(2), strict=True))
    text = re.sub("|".join(ports), lambda found: str(ports[found[0]]), "\n".join(lines))
    text = text.replace("10.0.0.", "127.0.0.1").replace(" ctl ", " ctl --timeout 60 ")
    return run_in_shell(f'PATH="$PWD:$PATH"\n{text}', tmp_path)


@pytest.mark.long
@several_addresses
def test_several_machines_form_one_cluster_that_serves_at_each_address(tmp_path: Path) -> None:
    lines = [on_machine(id, INSECURE) for id in (1, 2, 3)]
    for id, command in (1, "put colour green"), (2, "get colour"), (3, "get colour"):
        lines.append(f"raftexample ctl --endpoints 10.0.0.{id}:9121 {command}")
    printed = run_on_loopback([*lines, "raftexample ctl --endpoints 10.0.0.1:9121 status"], tmp_path)
    assert printed[1:3] == ["green", "green"]
    assert sorted(line.split()[1] for line in printed[-3:]) == ["follower", "follower", "leader"]


@pytest.mark.long
@several_addresses
def test_leader_of_secured_machines_is_replaced_by_a_node_with_a_spare_certificate(tmp_path: Path) -> None:
    (tmp_path / "node.sh").write_text(code_of(PAGE, "node.sh"))
    copy = "mkdir -p $N/certs; cp node.sh $N; cp certs/{ca.pem,tokens,node-$N.pem,node-$N.key} $N/certs"
    lines = [
        code_of(PAGE, "Make certificates"),
        f"for N in 1 2 3 4; do {copy}; done",
        *(on_machine(id, code_of(PAGE, "On secured machine 1")) for id in (1, 2, 3)),
        code_of(PAGE, "Check the secured machines"),
        "raftexample ctl put colour green",
        "raftexample ctl transfer 1",
        on_machine(4, "sh node.sh 4 --join https://10.0.0.2:9021 --listen https://10.0.0.4:9021 --bind 10.0.0.4"),
        "raftexample ctl replace 1 4=https://10.0.0.4:9021",
        "until raftexample ctl status; do sleep 1; done",
        "raftexample ctl --endpoints https://10.0.0.4:9121 get colour",
        "unset RAFTEXAMPLE_TOKEN_FILE",
        "raftexample ctl --endpoints https://10.0.0.4:9121 get colour 2>refusal || echo refused",
    ]
    printed = run_on_loopback(lines, tmp_path)
    assert "node 1 leads" in printed
    assert [line.split()[0] for line in printed[-5:-2]] == ["2", "3", "4"]
    assert printed[-2:] == ["green", "refused"]
    assert "token" in (tmp_path / "refusal").read_text()
