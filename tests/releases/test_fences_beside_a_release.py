"""Old and new holders of locks write through old and new nodes, and a joiner that a release has demoted stays so."""

from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE

import pytest
from released_code import NEWEST, TODAY, V0_18, run, start

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "locking.py"


def test_writes_in_a_lock_work_throughout_a_roll_and_are_fenced_after_the_upgrade(tmp_path):
    one, two, *ports = (f"127.0.0.1:{port}" for port in free_ports(4))
    nodes = {}

    def restart(version, id):
        if id in nodes:
            nodes[id].communicate(timeout=60)
        addresses = [one, ports[0]] if id == 1 else [two, ports[1], one]
        arguments = [PROGRAM, "node", id, tmp_path / str(id), *addresses]
        nodes[id] = stack.enter_context(start(version, arguments, stdin=PIPE, stdout=PIPE, text=True))
        stack.callback(nodes[id].kill)

    def ask(id, word):
        print(word, file=nodes[id].stdin, flush=True)
        return nodes[id].stdout.readline().strip()

    def owners():
        """Return whose write stays for an old client, a new client, and node 2."""
        return [*(run(version, PROGRAM, "client", ports[0]).strip() for version in (NEWEST, TODAY)), ask(2, "write")]

    with ExitStack() as stack:
        restart(V0_18, 1)  # It leaves the service at level 3.
        assert ask(1, "look") == "3 1"
        restart(V0_18, 2)
        assert ask(2, "vote") == "3 1 2"
        assert ask(2, "demote") == "3 1"
        restart(NEWEST, 1)
        restart(TODAY, 2)
        assert ask(2, "look") == "3 1"
        assert owners() == ["former"] * 3
        restart(TODAY, 1)
        assert ask(1, "look") == ask(2, "look") == "3 1"
        assert owners() == ["former"] * 3
        assert ask(1, "upgrade") == "4 1"
        assert owners() == ["holder"] * 3
