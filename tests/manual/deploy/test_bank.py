"""Money moves between pydantic accounts through uvicorn nodes and gunicorn workers, under kill -9 and a deploy.

The faults last for PYRAFT_TEST_SECONDS, by default 20.
"""

import json
import os
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count, cycle
from random import Random

import pytest
from installing import install_with_web_servers
from waiting import blocking_until

from pyraft.processes import Child, Supervisor

pytestmark = pytest.mark.checkout

SECONDS = float(os.environ.get("PYRAFT_TEST_SECONDS", "20"))
PATIENCE = 120
FLASK, NODES = 0, (1, 2, 3)
ACCOUNTS, BALANCE = [f"account-{number}" for number in range(8)], 100

DATA = """
from datetime import UTC, datetime
from decimal import Decimal
from pydantic import BaseModel
from pyraft.service import Table

class Account(BaseModel):
    balance: Decimal
    #2 counted: int = 0

class Receipt(BaseModel):
    source: str
    target: str
    amount: int
    at: datetime
    version: int = 1
    times: int = 0

accounts, receipts = Table("accounts/", Account), Table("receipts/", Receipt)

async def move(tx, id, source, target, amount):
    # It is not safe to repeat, so that a second commit shows.
    paying, paid = await tx.get(accounts, source), await tx.get(accounts, target)
    if paying.balance < amount:
        raise OverflowError(source)
    receipt = await tx.get(receipts, id, Receipt(source=source, target=target, amount=amount, at=datetime.now(UTC)))
    paying.balance -= amount
    paid.balance += amount
    receipt.times += 1
    #2 paying.counted += 1
    #2 receipt.version = 2
    tx.set(accounts, source, paying)
    tx.set(accounts, target, paid)
    tx.set(receipts, id, receipt)
    return receipt.version

async def add_up(tx):
    # In two reads, between which others commit.
    first = await tx.items(accounts, limit=4)
    rest = await tx.items(accounts, after=max(first))
    return int(sum(account.balance for account in [*first.values(), *rest.values()]))
"""
"""Version 2 has the lines with `#2`. The workers have it without `async` and `await`."""

API = """
from fastapi import FastAPI
from fastapi.responses import JSONResponse
from pyraft.service import ContentionError, NotServedError, Service
from data import Account, accounts, add_up, move

app = Service()
api = FastAPI(lifespan=app.lifespan)
api.add_exception_handler(OverflowError, lambda *_: JSONResponse(False, 409))
api.add_exception_handler(ContentionError, lambda *_: JSONResponse(False, 503))
api.add_exception_handler(NotServedError, lambda _, error: JSONResponse(error.may_still_happen, 503))

@api.post("/open/{name}/{balance}")
async def open_account(name: str, balance: int):
    await app.table(accounts).set(name, Account(balance=balance))
    return True

@api.post("/move/{id}/{source}/{target}/{amount}")
async def transfer(id: str, source: str, target: str, amount: int):
    return await app.transact(move, id, source, target, amount)

@api.post("/sum")
async def total():
    return await app.transact(add_up)

@api.post("/leader")
async def leader():
    return app.node.group.leader

@api.post("/all")
async def everything():
    return await app.kv.items()
"""

WEB = """
import os
from flask import Flask, jsonify
from pyraft.service import ContentionError, NotServedError, connect
from blocking_data import add_up, move

cluster = connect(addresses=os.environ["BANK_NODES"].split(), seconds=10)
web = Flask(__name__)
web.register_error_handler(OverflowError, lambda _: (jsonify(False), 409))
web.register_error_handler(ContentionError, lambda _: (jsonify(False), 503))
web.register_error_handler(NotServedError, lambda error: (jsonify(error.may_still_happen), 503))

@web.post("/move/<id>/<source>/<target>/<int:amount>")
def transfer(id, source, target, amount):
    return jsonify(cluster.transact(move, id, source, target, amount))

@web.post("/sum")
def total():
    return jsonify(cluster.transact(add_up))

@web.post("/pid")
def pid():
    return jsonify(os.getpid())
"""


class Bank(Supervisor):
    """Three nodes and gunicorn. Each runs in the directory of its version."""

    def __init__(self, folder):
        super().__init__({id: Child(log=folder / f"{id}.log", cwd=folder / "1") for id in (FLASK, *NODES)})
        self.folder = folder
        for version, data in (("1", DATA), ("2", DATA.replace("#2 ", ""))):
            blocking = data.replace("async ", "").replace("await ", "")
            (folder / version).mkdir()
            for name, program in {"data": data, "blocking_data": blocking, "api": API, "web": WEB}.items():
                (folder / version / f"{name}.py").write_text(program)
        self.ports = {id: node.reserve_port() for id, node in self.nodes.items()}
        peers, clients = ({id: f"127.0.0.1:{self.nodes[id].reserve_port()}" for id in NODES} for _ in range(2))
        for id in NODES:
            self.nodes[id].command = [
                f"{folder}/env/bin/uvicorn",
                "api:api",
                f"--port={self.ports[id]}",
                "--no-access-log",
            ]
            self.nodes[id].environment = {
                "PYRAFT_NODE": str(id),
                "PYRAFT_DATA_DIR": str(folder / f"data-{id}"),
                "PYRAFT_LISTEN": peers[id],
                "PYRAFT_CLIENT_LISTEN": clients[id],
                "PYRAFT_FOUNDERS": ",".join(f"{one}={address}" for one, address in peers.items()),
            }
        flask = self.nodes[FLASK]
        flask.command = [
            f"{folder}/env/bin/gunicorn",
            "--preload",
            "-w3",
            f"-b127.0.0.1:{self.ports[FLASK]}",
            "web:web",
        ]
        flask.environment = {"BANK_NODES": " ".join(clients.values())}

    def ask(self, id, path):
        """Return the status and the answer; None and None if there is none."""
        connection = HTTPConnection("127.0.0.1", self.ports[id], timeout=PATIENCE)
        with suppress(OSError, HTTPException), closing(connection):
            connection.request("POST", path)
            answer = connection.getresponse()
            body = answer.read()
            assert answer.status in (200, 409, 503), f"{path} on {id}: {answer.status} {body}"
            return answer.status, json.loads(body)
        return None, None

    def until(self, condition):
        return blocking_until(condition, seconds=PATIENCE, every=0.05, check=self.check)

    def insist(self, id, path):
        return self.until(lambda: (answer := self.ask(id, path))[0] == 200 and answer[1])


class Load:
    """Two threads for each server, which move money and add it up. No transfer is sent twice."""

    def __init__(self, bank):
        self.bank = bank
        self.acknowledged, self.refused = {}, []
        self.sums = []
        self.served = dict.fromkeys(bank.nodes, 0)
        self._threads = []
        self._is_over = threading.Event()

    @contextmanager
    def running(self):
        servers = [*self.bank.nodes] * 2
        with ThreadPoolExecutor(len(servers)) as pool:
            self._threads = [pool.submit(self._repeat, id, thread) for thread, id in enumerate(servers)]
            try:
                yield
            finally:
                self._is_over.set()
        for thread in self._threads:
            thread.result()

    def wait_for_more(self):
        """Wait until each server has acknowledged further transfers."""
        before = dict(self.served)

        def has_more():
            for thread in self._threads:
                assert not thread.done(), thread.exception()
            return all(self.served[id] > had + 2 for id, had in before.items())

        self.bank.until(has_more)

    def _repeat(self, server, thread):
        random = Random(thread)
        for number in count():
            if self._is_over.wait(0.02):
                return
            if number % 4 == 0 and (answer := self.bank.ask(server, "/sum"))[0] == 200:
                assert answer[1] == BALANCE * len(ACCOUNTS)
                self.sums.append(answer[1])
            id, (source, target) = f"{thread}-{number}", random.sample(ACCOUNTS, 2)
            status, answer = self.bank.ask(server, f"/move/{id}/{source}/{target}/{random.randint(1, 40)}")
            if status == 200:
                self.acknowledged[id] = answer
                self.served[server] += 1
            elif answer is False:
                self.refused.append(id)


@pytest.fixture
def bank(tmp_path_factory, monkeypatch):
    with Bank(install_with_web_servers(tmp_path_factory, monkeypatch)) as bank:
        try:
            yield bank
        finally:
            bank.stop_all(60)  # gunicorn has to end its workers
            for id in bank.nodes:
                print(f"server {id}:", bank.tail(id, 30), sep="\n")


def kill_for(bank, load, seconds):
    """Kill a worker and a node, over and over; every other node is the leader."""
    end, others = time.monotonic() + seconds, cycle(NODES)
    for number in count():
        os.kill(bank.insist(FLASK, "/pid"), signal.SIGKILL)
        victim = next(others) if number % 2 else bank.insist(1, "/leader")
        bank.kill(victim)
        bank.start(victim)
        load.wait_for_more()
        if time.monotonic() >= end:
            return


@pytest.mark.long
def test_total_balance_is_constant_under_kills_and_a_rolling_deploy(bank):
    bank.start_all()
    for name in ACCOUNTS:
        bank.insist(1, f"/open/{name}/{BALANCE}")
    load = Load(bank)
    with load.running():
        load.wait_for_more()
        end, waiting = time.monotonic() + SECONDS, [*NODES, FLASK]
        while waiting:  # the old workers write beside the new nodes for a long time
            kill_for(bank, load, (end - time.monotonic()) / (len(waiting) + 1) - 2)
            bank.stop(id := waiting.pop(0), PATIENCE)
            bank.nodes[id].cwd = bank.folder / "2"
            bank.start(id)
            load.wait_for_more()
        kill_for(bank, load, end - time.monotonic())

    state = bank.insist(1, "/all")
    receipts = {key.removeprefix("receipts/"): one for key, one in state.items() if key.startswith("receipts/")}
    assert {id: one["times"] for id, one in receipts.items() if one["times"] != 1} == {}
    assert {id: receipts.get(id, {}).get("version") for id in load.acknowledged} == load.acknowledged
    assert receipts.keys().isdisjoint(load.refused)
    balances, counted = Counter(dict.fromkeys(ACCOUNTS, BALANCE)), Counter()
    for one in receipts.values():
        balances[one["source"]] -= one["amount"]
        balances[one["target"]] += one["amount"]
        counted[one["source"]] += one["version"] == 2
    stored = {name: state[f"accounts/{name}"] for name in ACCOUNTS}
    assert {name: int(one["balance"]) for name, one in stored.items()} == balances
    assert min(balances.values()) >= 0
    assert {name: one.get("counted", 0) for name, one in stored.items()} == counted, "the old program has lost a field"
    versions = list(load.acknowledged.values())
    assert 1 in versions[versions.index(2) :][10:], "the old program was to write after the new one"
    assert load.sums
    print(f"{len(load.acknowledged)} transfers, {len(load.refused)} refused, {len(load.sums)} sums")
