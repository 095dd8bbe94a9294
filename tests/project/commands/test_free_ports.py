"""No two processes get the same port from `free_ports`, although neither has bound it yet."""

import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from pyraft.processes import free_ports

TAKER = """
import os, sys
from pyraft.processes import free_ports

free_ports(1)
child = os.fork()
ports = [port for count in (1, 3, 60, *[4] * 109) for port in free_ports(count)]
os.write(1, " ".join(map(str, ports)).encode() + b"\\n")
sys.stdin.read()
if child:
    os.wait()
"""


def python(program):
    return [sys.executable, "-W", "error", "-c", program]


@pytest.mark.slow
def test_processes_and_their_forks_get_different_ports():
    ports = free_ports(10)
    with ExitStack() as stack:
        for _ in range(3):
            taker = stack.enter_context(subprocess.Popen(python(TAKER), stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            ports += map(int, (taker.stdout.readline() + taker.stdout.readline()).split())
    assert len(set(ports)) == len(ports) == 10 + 6 * 500


@pytest.mark.slow
def test_a_process_never_runs_out_of_ports_and_exits_without_a_warning():
    program = "from pyraft.processes import free_ports\nfor _ in range(900): free_ports(26)"
    done = subprocess.run(python(program), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_port_that_is_in_use_is_skipped():
    while (port := free_ports(1)[0]) % 50:  # the start of a block, so the next port belongs to this process too
        pass
    with socket.create_server(("127.0.0.1", port + 1)):
        assert free_ports(1) != [port + 1]


def test_asking_for_too_many_ports_raises_os_error():
    with pytest.raises(OSError, match="found no 30000 free ports"):
        free_ports(30_000)
