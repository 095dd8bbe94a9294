"""A durable SQLite state should survive a power failure that follows a failed sync."""

from contextlib import closing
from functools import partial

import pytest
from needs import needs_recorder
from power_cuts import PowerCuts, acknowledge

from pyraft.host import Request, SqliteStateMachine

pytestmark = [pytest.mark.long, needs_recorder]


class Rows(SqliteStateMachine):
    schema = "CREATE TABLE IF NOT EXISTS rows (number INTEGER PRIMARY KEY)"

    def apply_request(self, connection, request):
        connection.execute("INSERT INTO rows VALUES (?)", (request.index,))
        return b""


def apply(count, root):
    machine = Rows(root / "state")
    last = int(machine.saved() or 0)
    capture = machine.capture()  # keeps the commits in the write-ahead log
    for index in range(last + 1, last + 1 + count):
        machine.apply([Request(index, 1, b"")])
        machine.save(b"%d" % index)
        machine.sync()
        acknowledge(index=index)
    return machine, capture


@pytest.mark.xfail(strict=True, reason="a stated limit: other connections may use the write-ahead log during a start")
def test_state_that_is_synced_after_a_failed_sync_stays():
    def check(root, acknowledged):
        with closing(Rows(root / "state")) as machine:
            (count,) = machine.connection.execute("SELECT count(*) FROM rows").fetchone()
            assert count == int(machine.saved() or 0) >= acknowledged.get("index", 0)

    PowerCuts(check).after_each("failed sync", partial(apply, 3), then=partial(apply, 1))
