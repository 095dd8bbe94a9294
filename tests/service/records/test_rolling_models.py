"""`order_desk.py` on three uvicorn processes goes through a rolling deploy and a rollback under load."""

import json
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path
from random import Random

import pytest

from pyraft.processes import Child, Supervisor, free_ports
from pyraft.service import connect

pytest.importorskip("fastapi")
pytest.importorskip("uvicorn")

NODES = (1, 2, 3)
TIMEOUT = 120
NEW_FIELDS = {"last_request": "", "shipping_address": None}


class Desk(Supervisor):
    def __init__(self, folder):
        ports = iter(free_ports(9))
        self.web, peers, clients = ({id: next(ports) for id in NODES} for _ in range(3))
        self.addresses = [f"127.0.0.1:{port}" for port in clients.values()]
        command = [sys.executable, "-m", "uvicorn", "order_desk:api", "--app-dir", str(Path(__file__).parent)]
        nodes = {}
        for id in NODES:
            environment = {
                "PYRAFT_NODE": str(id),
                "PYRAFT_DATA_DIR": str(folder / f"data-{id}"),
                "PYRAFT_LISTEN": f"127.0.0.1:{peers[id]}",
                "PYRAFT_CLIENT_LISTEN": f"127.0.0.1:{clients[id]}",
                "PYRAFT_FOUNDERS": ",".join(f"{id}=127.0.0.1:{port}" for id, port in peers.items()),
                "ORDER_DESK_VERSION": "1",
            }
            line = [*command, "--no-access-log", "--port", str(self.web[id])]
            nodes[id] = Child(line, folder / f"{id}.log", folder, environment)
        super().__init__(nodes)

    def ask(self, method, path, nodes=NODES):
        """Try the nodes in turn until one answers. An answer other than 200 or 503 is a failure."""
        end = time.monotonic() + TIMEOUT
        while time.monotonic() < end:
            for id in nodes:
                connection = HTTPConnection("127.0.0.1", self.web[id], timeout=TIMEOUT)
                with suppress(OSError, HTTPException), closing(connection):
                    connection.request(method, path)
                    answer = connection.getresponse()
                    body = answer.read()
                    assert answer.status in (200, 503), f"{path}: {answer.status}\n{self.tail(id)}"
                    if answer.status == 200:
                        return json.loads(body)
            time.sleep(0.1)
        raise TimeoutError(path)

    def deploy(self, id, version):
        self.stop(id, TIMEOUT)
        self.nodes[id].environment = {**self.nodes[id].environment, "ORDER_DESK_VERSION": str(version)}
        self.start(id)
        self.ask("GET", "/report", [id])


class Customer:
    """Changes its own orders, one request at a time, and so knows what each of them must be."""

    def __init__(self, desk, number):
        self.desk, self.number = desk, number
        self.random = Random(number)
        self.orders = {}
        self.done = Counter()
        """The acknowledged requests, by action, version, and whether the order had fields of version 2."""

    def run(self, is_over):
        for number in count():
            if is_over.wait(0.01):
                return
            self._request(f"{self.number}-{number}")

    def _request(self, request):
        action = self.random.choices(("create", "update", "move"), (1, 6, 3))[0] if self.orders else "create"
        key = f"open/{request}" if action == "create" else self.random.choice(list(self.orders)[-10:])
        version = self.desk.ask("POST", f"/{action}/{key}/{request}", self.random.sample(NODES, 3))
        shelf, id = key.split("/")
        if action == "create":
            lines = [{"product_name": name, "unit_count": 0, "gift_note": ""} for name in ("tea", "rice")]
            buyer = {"full_name": id, "phone_number": ""}
            self.orders[key] = {"buyer": buyer, "order_lines": lines, "update_count": 0, **NEW_FIELDS}
        order = self.orders[key]
        self.done[action, version, bool(order["last_request"])] += 1
        if action == "move":
            self.orders[f"{'done' if shelf == 'open' else 'open'}/{id}"] = self.orders.pop(key)
            return
        if action == "update":
            order["update_count"] += 1
            order["order_lines"].reverse()
            order["order_lines"][0]["unit_count"] += 1
        if version == 2:
            order["last_request"] = order["buyer"]["phone_number"] = order["order_lines"][0]["gift_note"] = request
            order["shipping_address"] = {"street_name": request}


def report_each_second(desk, is_over, reports):
    random = Random(0)
    while not is_over.wait(1):
        report = desk.ask("GET", "/report", random.sample(NODES, 3))
        updates = sum(order["update_count"] for order in report["orders"].values())
        assert updates == report["totals"]["update_count"]
        reports.append(updates)


def assert_one_name_for_each_field(value):
    if isinstance(value, dict):
        assert len({name.replace("_", "").lower() for name in value}) == len(value), value
        value = list(value.values())
    for one in value if isinstance(value, list) else ():
        assert_one_name_for_each_field(one)


@pytest.mark.long
@pytest.mark.extended
def test_a_rolling_deploy_and_a_rollback_lose_no_field_and_no_update(tmp_path):
    is_over, reports = threading.Event(), []
    with Desk(tmp_path) as desk, ThreadPoolExecutor(5) as pool:
        desk.start_all()
        customers = [Customer(desk, number) for number in range(4)]
        threads = [pool.submit(customer.run, is_over) for customer in customers]
        threads.append(pool.submit(report_each_second, desk, is_over, reports))

        def wait_for_load():
            """Return after two more reports and 100 more updates."""
            end = time.monotonic() + TIMEOUT
            wanted_reports, wanted_updates = len(reports) + 2, max(reports, default=0) + 100
            while len(reports) < wanted_reports or reports[-1] < wanted_updates:
                for thread in threads:
                    if thread.done():
                        thread.result()
                desk.check()
                assert time.monotonic() < end, "the load has stopped"
                time.sleep(0.1)

        try:
            wait_for_load()
            for version in (2, 1):
                for id in NODES:
                    desk.deploy(id, version)
                    wait_for_load()
        finally:
            is_over.set()
        for thread in threads:
            thread.result()

        desk.deploy(1, 2)  # only version 2 shows all fields
        report = desk.ask("GET", "/report", [1])
        with connect(addresses=desk.addresses) as client:
            assert_one_name_for_each_field(list(client.kv.items().values()))

    done = sum((customer.done for customer in customers), Counter())
    print(f"{len(reports)} reports; requests: {dict(done)}")
    assert report["orders"] == {key: order for customer in customers for key, order in customer.orders.items()}
    old, new = (done["update", version, False] + done["update", version, True] for version in (1, 2))
    assert report["totals"] == {"update_count": old + new, "new_update_count": new}
    assert reports == sorted(reports)
    for action in ("update", "move"):
        assert min(done[action, 1, True], done[action, 2, False]) > 0, "a version never met the other's orders"
