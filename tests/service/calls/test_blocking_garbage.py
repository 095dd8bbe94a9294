"""No call of the blocking client leaves cyclic garbage."""

import asyncio
from functools import partial

import pytest
from garbage import fails, our_cycles
from test_blocking_keys_locks_jobs import node  # noqa: F401

from pyraft.processes import free_ports
from pyraft.service import LockTimeoutError, NotServedError, Table, connect

NUMBERS = Table("garbage/", int)


def count_up(tx):
    tx.set(NUMBERS, "n", tx.get(NUMBERS, "n", 0) + 1)


def give_up(tx):
    count_up(tx)
    raise KeyError


def enter(block, error=None):
    with block:
        if error is not None:
            raise error


async def call(function, *args):
    function(*args)


@pytest.mark.slow
def test_blocking_client_calls_leave_no_reference_cycles(node):  # noqa: F811
    with (
        connect(None, node.address) as client,
        connect(None, node.address) as other,
        connect(None, f"127.0.0.1:{free_ports(1)[0]}", seconds=0.01) as lost,
        other.lock("garbage/taken"),
    ):
        lock, turn = partial(client.lock, "garbage/lock"), partial(client.turn, "garbage/job")
        requests = {
            "set": lambda: call(client.kv.set, "key", 1),
            "get": lambda: call(client.kv.get, "key"),
            "watch": lambda: call(next, client.kv.watch("key", after=client.kv.set("key", 2) - 1)),
            "lock": lambda: call(enter, lock()),
            "error under a lock": lambda: fails(KeyError, call(enter, lock(), KeyError)),
            "lock timeout": lambda: fails(LockTimeoutError, call(enter, client.lock("garbage/taken", timeout=0))),
            "turn": lambda: call(enter, turn()),
            "error in a turn": lambda: fails(KeyError, call(enter, turn(), KeyError)),
            "transaction": lambda: call(client.transact, count_up),
            "transaction that raises": lambda: fails(KeyError, call(client.transact, give_up)),
            "no node": lambda: fails(NotServedError, call(lost.kv.get, "key")),
            "transaction without a node": lambda: fails(NotServedError, call(lost.transact, count_up)),
        }
        assert asyncio.run(our_cycles(requests, settle=0.01, times=2)) == {}
