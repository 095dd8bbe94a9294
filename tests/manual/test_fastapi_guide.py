"""Follows docs/service/guide.md from a wheel, in an empty directory, and operates its shop under load."""

import json
import re
import shlex
import shutil
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

import pytest
from code_blocks import blocks_in, code_of, patched
from installing import install_with_web_servers
from waiting import blocking_until

from pyraft.processes import Child, Supervisor, free_ports

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "service" / "guide.md"
pytestmark = pytest.mark.checkout

INSTALL = ["python3 -m venv env", "env/bin/pip install '../pyraft[service]' fastapi uvicorn flask gunicorn"]
"""The first commands of the page, which the test follows without a package registry."""
TO_FLASK = ["curl -sf -X PUT 127.0.0.1:8000/orders/b/tea", "curl -sf -X POST 127.0.0.1:8000/import"]
UNSERVED = [f"curl -si -X PUT 127.0.0.1:{port}/orders/c/tea" for port in (8001, 8000)]
TRANSFER = "env/bin/pyraft transfer 3 --admin 127.0.0.1:9201"
BACKUP = "env/bin/pyraft backup shop.backup --admin 127.0.0.1:9201"
RESTORE = [
    f"mv data-{id} old-{id} && env/bin/pyraft restore shop.backup data-{id} --name pyraft --node {id} "
    "1=127.0.0.1:9001 2=127.0.0.1:9002 3=127.0.0.1:9003"
    for id in (1, 2, 3)
]
CHANGE = """\
+from datetime import UTC, datetime
 from pydantic import BaseModel
 ...
     sold: int = 0
+    last_sold: datetime | None = None
 ...
     product.sold += 1
+    product.last_sold = datetime.now(UTC)
"""
FLASK = 0
PATIENCE = 180


class Reader(Supervisor):
    """Does what the page says, with ports that are free here. Its terminals have the ids of the nodes, and FLASK."""

    def __init__(self, folder):
        super().__init__({})
        self.folder = folder
        self.base = -(-free_ports(50)[0] // 10) * 10
        self.commands = {block.title: block.code.splitlines() for block in blocks_in(PAGE.read_text(), "sh")}
        for name in ("data.py", "shop.py", "web.py", "node.sh"):
            (folder / name).write_text(self._with_free_ports(code_of(PAGE, name)))

    def _with_free_ports(self, text):
        tens = {row: str(self.base // 10 + place) for place, row in enumerate(("800", "900", "910", "920"))}
        return re.sub(r"(?:(?<=1:)|(?<=--port ))(800|900|910|920)", lambda found: tens[found[1]], text)

    def open_terminals(self, commands):
        for command in map(self._with_free_ports, commands):
            id = int(found[1]) if (found := re.search(r"node\.sh (\d)", command)) else FLASK
            self.nodes[id] = Child(["env", *shlex.split(command)], log=self.folder / f"{id}.log", cwd=self.folder)
            self.start(id)

    def attempt(self, command):
        command = self._with_free_ports(command)
        return subprocess.run(
            command, shell=True, cwd=self.folder, text=True, capture_output=True, timeout=PATIENCE, check=False
        )

    def type(self, command):
        done = self.attempt(command)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def interrupt(self, id):
        """Press Ctrl-C."""
        self.process(id).send_signal(signal.SIGINT)
        assert self.wait(id, PATIENCE) in (0, -signal.SIGINT)

    def until(self, condition):
        return blocking_until(condition, seconds=PATIENCE, every=0.25, check=self.check)

    def ask(self, id, method, path):
        """Return the answer of a terminal's web server; None if it is an error, or there is none."""
        connection = HTTPConnection("127.0.0.1", self.base + id, timeout=PATIENCE)
        with suppress(OSError, HTTPException), closing(connection):
            connection.request(method, path)
            answer = connection.getresponse()
            return json.loads(answer.read()) if answer.status == 200 else None
        return None

    def wait_for(self, *ids):
        for id in ids:
            self.until(partial(self.ask, id, "POST", "/import"))

    def state(self):
        return self.until(partial(self.ask, FLASK, "GET", "/"))


class Load:
    """Orders through Flask, orders through any node, and imports through both; what was acknowledged of each."""

    def __init__(self, reader):
        self.reader = reader
        self.of_flask, self.of_nodes, self.tokens = {}, {}, []
        self._is_over = threading.Event()

    @contextmanager
    def running(self):
        with ThreadPoolExecutor() as pool:
            threads = [pool.submit(self._repeat, ask) for ask in (self._ask_flask, self._ask_node, self._import)]
            try:
                yield
            finally:
                self._is_over.set()
        for thread in threads:
            thread.result()

    def wait_for_more(self):
        kinds = (self.of_flask, self.of_nodes, self.tokens)
        before = [len(kind) for kind in kinds]
        self.reader.until(lambda: all(len(kind) > had + 1 for kind, had in zip(kinds, before, strict=True)))

    def orders(self):
        return self.of_flask | self.of_nodes

    def _repeat(self, ask):
        for number in count():
            if self._is_over.wait(0.2):
                return
            ask(number)

    def _ask_flask(self, number):
        if order := self.reader.ask(FLASK, "PUT", f"/orders/flask-{number}/tea"):
            self.of_flask[f"orders/flask-{number}"] = order

    def _ask_node(self, number):
        if order := self.reader.ask(1 + number % 4, "PUT", f"/orders/node-{number}/tea"):
            self.of_nodes[f"orders/node-{number}"] = order

    def _import(self, number):
        if token := self.reader.ask(number % 3, "POST", "/import"):
            self.tokens.append(token)


def assert_has(state, orders):
    numbers = sorted(order["number"] for key, order in state.items() if key.startswith("orders/"))
    assert numbers == list(range(1, state["products/tea"]["sold"] + 1)), "an order is lost or counts twice"
    assert {key: state.get(key) for key in orders} == orders
    assert state["products/tea"]["last_sold"]


@pytest.fixture
def reader(tmp_path_factory, monkeypatch):
    folder = install_with_web_servers(tmp_path_factory, monkeypatch)
    with Reader(folder) as reader:
        try:
            yield reader
        finally:
            reader.stop_all(60)  # gunicorn has to end its workers
            for id in reader.nodes:
                print(f"terminal {id}:", *re.findall(r"^(?!.*HTTP/1.1\" 200).+", reader.tail(id, 2000), re.M), sep="\n")


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
def test_nothing_acknowledged_is_lost_in_a_crash_a_replacement_a_deploy_or_a_restore(reader):
    nodes, to_nodes, gunicorn = map(reader.commands.get, ("Start the nodes", "Call the nodes", "Start the workers"))
    assert reader.commands["Install"] == INSTALL
    reader.open_terminals(nodes + gunicorn)
    reader.wait_for(1, 2, 3, FLASK)
    order, token = map(json.loads, map(reader.type, to_nodes))
    next_order, next_token = map(json.loads, map(reader.type, TO_FLASK))
    shown = reader.state()
    assert [order, next_order] == [{"item": "tea", "number": number} for number in (1, 2)]
    assert (shown["orders/a"], shown["orders/b"], shown["products/tea"]) == (order, next_order, {"sold": 2})
    assert next_token > token
    assert json.loads(reader.type(to_nodes[0])) == order

    load = Load(reader)
    with load.running():
        operate(reader, load)
    state = reader.state()
    assert reader.ask(FLASK, "PUT", "/orders/old-model/tea")
    assert reader.state()["products/tea"] == state["products/tea"] | {"sold": state["products/tea"]["sold"] + 1}
    lose_the_quorum(reader)

    before, turn = load.orders(), reader.state()["report"]
    reader.type(BACKUP)
    assert reader.ask(FLASK, "PUT", "/orders/after-the-backup/tea")
    last_token = int(reader.type(TO_FLASK[1]))
    assert_has(reader.state(), before)
    assert load.tokens == sorted(set(load.tokens))

    for id in (FLASK, 1, 2, 4):
        reader.interrupt(id)
    with ThreadPoolExecutor() as pool:
        list(pool.map(reader.type, RESTORE))
    reader.open_terminals(nodes + gunicorn)
    assert_has(reader.state(), before)
    assert int(reader.type(TO_FLASK[1])) > last_token > load.tokens[-1]
    assert "orders/after-the-backup" not in reader.state()
    reader.until(lambda: reader.state()["report"] > turn + 1)


def lose_the_quorum(reader):
    for id in (2, 4):
        reader.interrupt(id)
    with ThreadPoolExecutor() as pool:
        for answer in pool.map(reader.type, UNSERVED):
            assert answer.startswith("HTTP/1.1 503 ")
            assert json.loads(answer.partition("\n\n")[2]) == {"may_still_happen": False}
    for id in (2, 4):
        reader.start(id)
    reader.wait_for(1, 2, 4, FLASK)
    assert "orders/c" not in reader.state()


def operate(reader, load):
    """Kill the leader, replace it, and deploy a change."""
    (remove, join), status = reader.commands["Replace node 3"], reader.commands["Check the cluster"]

    def is_well():
        done = reader.attempt(f"{status[0]} --json")
        return done.returncode == 0 and json.loads(done.stdout)["groups"][0]["voters"] == [1, 2, 4]

    def wait_until_well(id):
        reader.wait_for(id)
        load.wait_for_more()
        reader.until(is_well)

    load.wait_for_more()
    reader.until(lambda: reader.attempt(TRANSFER).returncode == 0)
    reader.process(3).kill()
    assert reader.wait(3, PATIENCE) == -signal.SIGKILL
    load.wait_for_more()
    reader.type(remove)
    reader.open_terminals([join])
    wait_until_well(4)

    (reader.folder / "data.py").write_text(patched(code_of(PAGE, "data.py"), CHANGE))
    for id in (1, 2, 4):
        reader.interrupt(id)
        reader.start(id)
        wait_until_well(id)
