"""Transactions from threads, greenlets and forked processes, on a real node."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from signal_exits import exits_at
from test_blocking_keys_locks_jobs import node  # noqa: F401

from pyraft.service import NotServedError, StoredValueError, Table, connect
from pyraft.service.tables.attempt import Attempt

numbers = Table("numbers/", int)


@pytest.fixture
def client(node):  # noqa: F811
    with connect(None, node.address) as client:
        yield client


@pytest.mark.slow
def test_concurrent_transactions_run_in_their_callers_threads_and_lose_no_update(client):
    def add(tx):
        tx.set(numbers, "sum", tx.get(numbers, "sum", 0) + 1)
        assert list(tx.items(numbers, "sum")) == ["sum"]
        return threading.get_ident()

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(lambda _: client.transact(add) == threading.get_ident(), range(80)))
    assert (client.table(numbers).get("sum"), bool(client._queues)) == (80, False)


@pytest.mark.slow
def test_a_blocking_table_reads_writes_and_watches_outside_a_transaction(client):
    table = client.table(Table("single/", set[str]))
    revision = table.set("a", {"x"})
    assert (table.find("a").revision, table.items(), table.delete("a")) == (revision, {"a": {"x"}}, True)
    client.kv.set("single/bad", 1)
    batches = table.watch(after=revision - 1, timeout=1).batches()
    with pytest.raises(StoredValueError):
        next(batches)
    assert [(change.key, change.value) for change in next(batches)] == [("a", {"x"}), ("a", None)]
    with pytest.raises(TimeoutError):
        next(batches)


def test_a_misused_or_interrupted_transaction_commits_nothing(client):
    async def asynchronous(tx):
        tx.set(numbers, "never", 1)

    async def generator(tx):
        yield tx.set(numbers, "never", 1)

    def interrupted(tx):
        tx.set(numbers, "never", 1)
        raise KeyboardInterrupt

    for function in (asynchronous, generator):
        with pytest.raises(TypeError, match="plain `def`"):
            client.transact(function)
    with pytest.raises(RuntimeError, match="nested"):
        client.transact(lambda tx: client.transact(interrupted))
    with pytest.raises(RuntimeError, match="has ended"):
        client.transact(lambda tx: tx).get(numbers, "never")
    with pytest.raises(KeyboardInterrupt):
        client.transact(interrupted)
    assert client.table(numbers).get("never") is None
    with pytest.raises(NotServedError) as raised:
        client.transact(lambda tx: (client.close(), tx.get(numbers, "never")))
    assert not raised.value.may_still_happen


def test_exit_of_a_signal_handler_comes_out_of_a_transaction_that_has_only_begun(client):
    with exits_at("call", Attempt.__init__):
        client.transact(lambda tx: 42)
    assert client.transact(lambda tx: 42) == 42


PROGRAM = """
import os, sys
from concurrent.futures import ThreadPoolExecutor
from pyraft.service import Table, connect

client, numbers = connect(None, sys.argv[1]), Table(f"{os.getpid()}/", int)

def add(tx, forks=False):
    tx.set(numbers, "n", tx.get(numbers, "n", 0) + 1)
    return forks and os.fork()

with ThreadPoolExecutor(5) as pool:
    list(pool.map(lambda _: client.transact(add), range(20)))
try:
    child = client.transact(add, forks=True)
except RuntimeError:  # in the child, which can begin its own
    client.transact(add)
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
assert client.table(numbers).get("n") == 22
"""


@pytest.mark.slow
@pytest.mark.parametrize("library", ["threading", "gevent"])
def test_a_forked_child_does_not_commit_for_its_parent(node, library):  # noqa: F811
    pytest.importorskip(library)
    patch = "from gevent import monkey; monkey.patch_all()" if library == "gevent" else ""
    line = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", patch + PROGRAM, node.address]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
