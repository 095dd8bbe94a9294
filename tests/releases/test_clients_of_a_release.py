"""Old and new clients are served through either node of a mixed group, whichever of them leads."""

from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE

import pytest
from released_code import TODAY, V0_2, cases_since, run, start

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "redirecting.py"


@pytest.mark.parametrize("release", cases_since(V0_2, always=[V0_2]))
def test_clients_are_redirected_or_forwarded_between_a_release_and_todays_code(tmp_path, release):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
    peers, ports, nodes, counts = addresses[:2], addresses[2:], [], []
    with ExitStack() as stack:
        for id, version in enumerate((release, TODAY), 1):
            arguments = [PROGRAM, "node", id, tmp_path / str(id), *peers, ports[id - 1]]
            nodes.append(stack.enter_context(start(version, arguments, stdin=PIPE, stdout=PIPE, text=True)))
            stack.callback(nodes[-1].kill)
        for leader in nodes:
            print(file=leader.stdin, flush=True)
            assert leader.stdout.readline() == "leading\n"
            for version in (release, TODAY):
                counts += map(int, run(version, PROGRAM, "client", *ports).split())
    assert counts == list(range(1, 17))
