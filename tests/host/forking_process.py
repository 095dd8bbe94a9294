"""A program that forks while its host runs. Arguments: the directory, the kind of log, the kind of state.

The child ends as programs do, through `with` blocks and the interpreter's exit. Any failed assertion is the exit code.
"""

import asyncio
import importlib
import os
import signal
import socket
import sys
import warnings
from contextlib import closing, suppress
from pathlib import Path

from pyraft.host import (
    BlockingHost,
    Client,
    DataDirectoryError,
    HostOptions,
    NotServedError,
    SqliteStateMachine,
    serve_clients,
)
from pyraft.processes import free_ports

if os.environ.get("PYRAFT_TESTS_ON") == "uvloop":
    # Policies are deprecated from Python 3.14 on, but nothing else changes the loop of each `asyncio.run`.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        asyncio.set_event_loop_policy(importlib.import_module("uvloop").EventLoopPolicy())

root, log, state = Path(sys.argv[1]).resolve(), sys.argv[2], sys.argv[3]

if state == "sqlite":

    class Count(SqliteStateMachine):
        schema = "CREATE TABLE IF NOT EXISTS lines (data)"

        def apply_request(self, connection, request):
            connection.execute("INSERT INTO lines VALUES (?)", (request.data,))
            return self.count()

        def count(self):
            return b"%d" % self.connection.execute("SELECT count(*) FROM lines").fetchone()

else:
    from pyraft.host.durable_rocksdb import RocksStateMachine

    class Count(RocksStateMachine):
        def apply_request(self, pairs, request):
            pairs.put(b"count", b"%d" % (int(self.count()) + 1))
            return self.count()

        def count(self):
            return self.pairs.get(b"count") or b"0"


def raises(kind, call):
    try:
        call()
    except kind as error:
        text = str(error)
    else:
        text = f"no {kind.__name__}"
    assert "forked" in text, text


def descriptors():
    """Where this process's descriptors lead, if the system tells."""
    found = set()
    with suppress(OSError):
        for name in os.listdir("/proc/self/fd"):
            with suppress(OSError):
                found.add(os.readlink(f"/proc/self/fd/{name}"))
    return found


def contents():
    return {path: path.read_bytes() for path in root.rglob("*") if path.is_file()}


async def write():
    return await client.propose(b"x")


address = f"127.0.0.1:{free_ports(1)[0]}"
options = HostOptions(cluster="c", node=1, founders={1: address}, data_dir=root / "data", log=log, tick_seconds=0.02)
(may_end, let_end), (is_ready, tell_ready) = os.pipe(), os.pipe()

with closing(Count(root / "state")) as machine, BlockingHost(options) as host:
    group = host.open_group("g", machine)
    server = host.call(serve_clients(group.group, "127.0.0.1:0")).result()
    client = Client([server.address])
    assert host.call(write()).result() == b"1"
    host.call(group.group.snapshot()).result()
    assert group.propose(b"x").result() == b"2"  # in a transaction that is open
    waiting = host.call(asyncio.Event().wait())

    if (child := os.fork()) == 0:  # this one tries everything, and exits while the host runs
        signal.alarm(30)  # if a call hangs, no process is left
        for call in (group.status, lambda: group.propose(b"x"), waiting.result, machine.count, machine.sync):
            raises(NotServedError, call)
        raises(NotServedError, lambda: asyncio.run(write()))
        raises(NotServedError, lambda: asyncio.run(group.group.propose(b"x")))
        raises(NotServedError, lambda: asyncio.run(group.group.read()))
        raises(NotServedError, lambda: asyncio.run(host.host.open_group("other", machine)))
        raises(NotServedError, lambda: asyncio.run(host.host.destroy_group("g")))
        asyncio.run(host.host.close())
        raises(DataDirectoryError, lambda: BlockingHost(options))
        raises(DataDirectoryError, lambda: Count(root / "state"))
        asyncio.run(client.close())
        asyncio.run(server.close())
        sys.exit(0)
    assert os.waitpid(child, 0)[1] == 0
    assert host.call(write()).result() == b"3"
    host.call(group.group.snapshot()).result()
    peer = socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])), timeout=30)

    if (child := os.fork()) == 0:  # this one outlives the host
        peer.close()
        os.close(let_end)
        assert not [place for place in descriptors() if place.startswith(str(root))]
        os.write(tell_ready, b"!")
        os.read(may_end, 1)
        sys.exit(0)
    os.close(tell_ready)
    assert os.read(is_ready, 1) == b"!"
    waiting.cancel()
    host.call(client.close()).result()
    host.call(server.close()).result()

with peer, suppress(ConnectionResetError):
    assert peer.recv(1) == b""
with closing(Count(root / "state")) as machine, BlockingHost(options) as host:
    group = host.open_group("g", machine)
    host.call(host.call(serve_clients(group.group, server.address)).result().close()).result()
    assert group.propose(b"x").result() == b"4"
before = contents()
os.close(let_end)
assert os.waitpid(child, 0)[1] == 0
assert contents() == before
print("done")
