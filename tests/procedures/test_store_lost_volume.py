"""What examples/raftexample/operating.md advises for a deployment that has lost a volume, with real processes."""

from contextlib import closing
from random import Random

import pytest
from code_blocks import blocks_of, code_of
from test_store_procedures import PAGE, SECONDS, Terminal, Writer, present
from waiting import blocking_until

from pyraft.processes import free_ports

pytestmark = [pytest.mark.long, pytest.mark.extended, pytest.mark.posix]


def write_some(writer):
    goal = len(writer.keys) + 3
    with writer:
        blocking_until(lambda: len(writer.keys) >= goal, seconds=SECONDS)


@pytest.mark.parametrize("stops_clients", [True, False])
def test_new_deployment_has_every_write_only_if_the_clients_stop_before_the_backup(tmp_path, stops_clients):
    start, *_ = blocks_of(PAGE, "sh")
    backup, restore = code_of("docs/raftexample.md", "Back up and restore").strip().rsplit("\n", 1)
    with closing(Terminal(tmp_path, Random(0))) as terminal:
        terminal.type(start.code.replace("raftexample ctl status", "until raftexample ctl status; do sleep 1; done"))
        terminal.type("kill -9 $NODE3\nrm -r raftexample-3")
        writer = Writer(terminal)
        write_some(writer)
        terminal.type(backup)
        before = list(writer.keys)
        if not stops_clients:
            write_some(writer)

        peers, clients = free_ports(2)
        terminal.type(f"raftexample serve --id=1 --cluster http://127.0.0.1:{peers} --data-dir new --port {clients} &")
        terminal.type(f"export RAFTEXAMPLE_ENDPOINTS=http://127.0.0.1:{clients}\n{restore}")
        assert present(clients, writer.keys) == before
        assert (before == writer.keys) == stops_clients
