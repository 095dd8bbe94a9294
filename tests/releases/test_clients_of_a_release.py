"""Old and new clients are served through any node of a mixed group, whichever of them leads."""

from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE

import pytest
from released_code import NEWEST, TODAY, run, start

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "redirecting.py"
FORWARDING = PROGRAM.with_name("forwarding.py")


def test_clients_are_redirected_or_forwarded_between_a_release_and_todays_code(tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
    peers, ports, nodes, counts = addresses[:2], addresses[2:], [], []
    with ExitStack() as stack:
        for id, version in enumerate((NEWEST, TODAY), 1):
            arguments = [PROGRAM, "node", id, tmp_path / str(id), *peers, ports[id - 1]]
            nodes.append(stack.enter_context(start(version, arguments, stdin=PIPE, stdout=PIPE, text=True)))
            stack.callback(nodes[-1].kill)
        for leader in nodes:
            print(file=leader.stdin, flush=True)
            assert leader.stdout.readline() == "leading\n"
            for version in (NEWEST, TODAY):
                counts += map(int, run(version, PROGRAM, "client", *ports).split())
    assert counts == list(range(1, 17))


@pytest.mark.posix
def test_forwarding_clients_of_both_versions_count_each_write_once_in_a_rolling_upgrade(tmp_path):
    """Each node has an old and a new client that can reach no other node. They write while nodes are killed."""
    unused, *addresses = (f"127.0.0.1:{port}" for port in free_ports(7))
    peers, ports = addresses[:3], addresses[3:]

    def begin(version, *arguments):
        process = stack.enter_context(start(version, [FORWARDING, *arguments], stdin=PIPE, stdout=PIPE, text=True))
        stack.callback(process.kill)
        return process

    def begin_node(version, id):
        return begin(version, "node", id, tmp_path / str(id), ports[id - 1], unused, *peers)

    def expect(answer, *processes):
        for process in processes:
            print(file=process.stdin, flush=True)
            assert process.stdout.readline() == f"{answer}\n"

    with ExitStack() as stack:
        nodes = {id: begin_node(NEWEST, id) for id in (1, 2, 3)}
        clients = [begin(version, "clients", *ports) for version in (NEWEST, TODAY)]
        expect("served", *clients)
        # A new and an old node lead in turn. Node 2 is killed as a follower, and node 3 as the leader.
        for id, leaders in (1, (1, 3)), (2, (2, 3)), (3, ()):
            nodes[id].kill()
            nodes[id].wait()
            nodes[id] = begin_node(TODAY, id)
            expect("served", *clients)
            for leader in leaders:
                expect("leading", nodes[leader])
                expect("served", *clients)
        counts = [int(count) for client in clients for count in client.communicate(timeout=120)[0].split()]
        assert [client.returncode for client in clients] == [0, 0]
    assert sorted(counts) == list(range(1, len(counts) + 1))
