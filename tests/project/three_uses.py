"""The README's three uses, with the commands that are installed beside this Python, in the current directory:

    python three_uses.py TRACES... <loop.py

Its input is the manual's block with the title loop.py.
It needs only the standard library, so that it can run where nothing but the README's install has been made.
"""

import os
import re
import signal
import subprocess
import sys
import sysconfig
import time
from contextlib import ExitStack
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from pyraft.processes import free_ports

SCRIPTS = Path(sysconfig.get_path("scripts"))


def output_of(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def run_the_loop(program):
    assert program, "the input is empty"
    Path("loop.py").write_text(program)
    assert output_of(sys.executable, "loop.py") == program.rpartition("# ")[2]
    print("the Ready/Advance loop prints what the manual says")


def ask(port, method, data=None):
    """Retry while the cluster elects a leader."""
    deadline = time.monotonic() + 60
    while True:
        try:
            request = Request(f"http://127.0.0.1:{port}/colour", data, method=method)
            with build_opener(ProxyHandler({})).open(request, timeout=30) as answer:
                return answer.read()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def run_the_store():
    port = free_ports(6)[0]
    command = [SCRIPTS / "raftexample", "local", "-n", "3", f"--port={port}", f"--peer-port={port + 3}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as local, ExitStack() as stack:
        stack.callback(local.communicate)
        stack.callback(local.terminate)
        said = ""
        for line in local.stdout:
            said += line
            if "ctl status" in line:
                break
        assert "3 nodes serve" in said, said
        leader = int(re.search(r"node (\d) leads\. ", said)[1])
        ask(port, "PUT", b"green")
        os.kill(int(re.search(rf"node {leader} is process (\d+)", said)[1]), signal.SIGKILL)
        assert ask(port + leader % 3, "GET") == b"green"
    print("the store has lost its leader, and kept the value")


if __name__ == "__main__":
    run_the_loop(sys.stdin.read())
    print(output_of(SCRIPTS / "rafttest", "replay", *sys.argv[1:]).splitlines()[-1])
    run_the_store()
