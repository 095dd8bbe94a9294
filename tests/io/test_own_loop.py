"""The program and the commands of docs/own-loop.md, run as the page shows them."""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

import pytest
from code_blocks import blocks_of, code_of
from waiting import blocking_until

from pyraft.processes import free_ports

PAGE = "docs/own-loop.md"
MISTYPED = [b"", b"set", b"set a", b"get", b"add", b"add x", b"add 0", b"remove -1", b"add " + b"9" * 5000, b"\xff a"]


def at(text, base):
    """Replace both ports in one pass, because a base such as 28100 contains one of them."""
    ports = {"7100": base, "8100": base + 10}
    return re.sub("7100|8100", lambda match: str(ports[match[0]]), text)


def follow_steps():
    """Return a script that does all that the reader does, and its expected output."""
    files, script, output = {}, "", ""
    for block in blocks_of(PAGE):
        name, text = block.title, block.code
        if name:
            files[name] = f"{files[name]}\n\n{text}" if name in files else text
            script += f"cat >{name} <<'END'\n{files[name]}END\n"
        elif block.language == "console":
            lines = text.splitlines(keepends=True)
            script += "".join(line[2:] for line in lines if line.startswith("$ "))
            output += "".join(line for line in lines if not line.startswith("$ "))
    return script, output


@pytest.mark.long
@pytest.mark.posix
def test_tutorial_commands_print_the_documented_output(tmp_path):
    base = free_ports(20)[0]
    script, expected = follow_steps()
    script = at(script, base)
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    with subprocess.Popen(
        ["bash", "-c", script], cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as shell:
        try:
            output = shell.communicate(timeout=240)[0]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert output == expected
    assert "restored a snapshot" in (tmp_path / "node-4.log").read_text()
    assert not any("Traceback" in log.read_text() for log in tmp_path.glob("*.log"))


def ask(port, command):
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), 10) as end, end.makefile("rb") as answer:
        end.sendall(command + b"\n")
        return answer.readline()
    return b""


def retry(port, command):
    def good_answer():
        answer = ask(port, command)
        return answer.startswith(b"ok") and answer

    return blocking_until(good_answer, every=0.05, explain=lambda: ask(port, command))


def finished_program():
    return code_of(PAGE, "node.py")


@pytest.mark.long
def test_acknowledged_writes_survive_killing_all_nodes_under_load(tmp_path):
    base = free_ports(20)[0]
    (tmp_path / "node.py").write_text(at(finished_program(), base).replace("tick_seconds=0.1", "tick_seconds=0.04"))
    ports, nodes, acknowledged, stop = [base + 11, base + 12, base + 13], [], [], Event()

    def start(*more):
        nodes[:] = [subprocess.Popen([sys.executable, "node.py", id, *more], cwd=tmp_path) for id in "123"]

    def kill():
        for node in nodes:
            node.kill()
        for node in nodes:
            node.wait()

    def write(client):
        number = 0
        while not stop.is_set():
            number += 1
            key = b"%d-%d" % (client, number)
            if ask(ports[client % 3], b"set %s %s" % (key, key)).startswith(b"ok"):
                acknowledged.append(key)
            else:
                time.sleep(0.02)

    with ThreadPoolExecutor(6) as pool:
        try:
            start("--first-start")
            for port in ports:  # two would serve the load, and the third could be killed before it has its file
                retry(port, b"get a")
            for command in (*MISTYPED, b"x" * 100):
                assert ask(ports[0], command).startswith(b"error: ValueError") or command == b"\xff a"
            clients = [pool.submit(write, client) for client in range(6)]
            blocking_until(lambda: len(acknowledged) >= 100)
            assert [node.poll() for node in nodes] == [None] * 3
            kill()
            stop.set()
            for client in clients:
                client.result()
            start()
            found = pool.map(lambda n: retry(ports[n % 3], b"get " + acknowledged[n]), range(len(acknowledged)))
            assert list(found) == [b"ok %s\n" % key for key in acknowledged]
        finally:
            stop.set()
            kill()
