"""What examples/raftexample/operating.md advises for a deployment that has lost a volume, with real processes."""

from contextlib import closing
from random import Random

import pytest
from code_blocks import blocks_of
from test_store_procedures import BACK_UP, PAGE, SECONDS, Terminal, Writer, present
from waiting import blocking_until

pytestmark = [pytest.mark.long, pytest.mark.extended, pytest.mark.posix]


def write_some(writer):
    goal = len(writer.keys) + 3
    with writer:
        blocking_until(lambda: len(writer.keys) >= goal, seconds=SECONDS)


@pytest.mark.parametrize("stops_clients", [True, False])
def test_new_deployment_has_every_write_only_if_the_clients_stop_before_the_backup(tmp_path, stops_clients):
    start, *_ = blocks_of(PAGE, "sh")
    with closing(Terminal(tmp_path, Random(0))) as terminal:
        terminal.type(start.code.replace("raftexample ctl status", "until raftexample ctl status; do sleep 1; done"))
        terminal.type("kill -9 $NODE3\nrm -r raftexample-3")
        writer = Writer(terminal)
        write_some(writer)
        terminal.type(BACK_UP)
        before = list(writer.keys)
        if not stops_clients:
            write_some(writer)
        assert present(terminal.restore(), writer.keys) == before
        assert (before == writer.keys) == stops_clients
