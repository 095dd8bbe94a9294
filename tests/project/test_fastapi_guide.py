"""docs/guide/fastapi.md, word by word: from a wheel, in an empty directory, under load."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

import pytest
from installing import build_wheel, copy_source, install, link_requirements

from pyraft.processes import Child, Supervisor, free_ports

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "guide" / "fastapi.md"
if not (ROOT / "setup.py").is_file():
    pytest.skip("needs the checkout: it builds a wheel", allow_module_level=True)

INSTALL = ["python3 -m venv env", "env/bin/pip install '../pyraft[service]' fastapi uvicorn flask gunicorn"]
"""The first commands of the page, which the test follows without a package registry."""
FILE = re.compile(r"Save this as\s`([\w.]+)`:\n\n```\w+\n(.*?)^```", re.M | re.S)
UNSET = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE")  # forty processes would each compile the package
FLASK = 0
PATIENCE = 180


class Reader(Supervisor):
    """Does what the page says, with ports that are free here. Its terminals have the ids of the nodes, and FLASK."""

    def __init__(self, folder):
        super().__init__({})
        self.folder = folder
        self.base = -(-free_ports(50)[0] // 10) * 10
        tens = {row: str(self.base // 10 + place) for place, row in enumerate(("800", "900", "910", "920"))}
        text = re.sub(r"(?:(?<=1:)|(?<=--port ))(800|900|910|920)", lambda found: tens[found[1]], PAGE.read_text())
        for name, program in FILE.findall(text):
            (folder / name).write_text(program)
        text = FILE.sub("", text)
        self.blocks = [block.splitlines() for block in re.findall(r"^```sh\n(.*?)^```", text, re.M | re.S)]
        (self.addition,) = re.findall(r"^```python\n(.*?)^```", text, re.M | re.S)

    def open_terminals(self, commands):
        for command in commands:
            id = int(found[1]) if (found := re.search(r"node\.sh (\d)", command)) else FLASK
            self.nodes[id] = Child(["env", *shlex.split(command)], log=self.folder / f"{id}.log", cwd=self.folder)
            self.start(id)

    def attempt(self, command):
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
        end = time.monotonic() + PATIENCE
        while not condition():
            self.check()
            assert time.monotonic() < end
            time.sleep(0.25)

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
        found = []
        self.until(lambda: found.append(self.ask(FLASK, "GET", "/")) or found[-1])
        return found[-1]


class Load:
    """Orders through Flask, settings through any node, and imports through both; what was acknowledged of each."""

    def __init__(self, reader):
        self.reader = reader
        self.orders, self.settings, self.tokens = {}, [], []
        self._is_over = threading.Event()

    @contextmanager
    def running(self):
        with ThreadPoolExecutor() as pool:
            threads = [pool.submit(self._repeat, ask) for ask in (self._order, self._set, self._import)]
            try:
                yield
            finally:
                self._is_over.set()
        for thread in threads:
            thread.result()

    def wait_for_more(self):
        kinds = (self.orders, self.settings, self.tokens)
        before = [len(kind) for kind in kinds]
        self.reader.until(lambda: all(len(kind) > had + 1 for kind, had in zip(kinds, before, strict=True)))

    def _repeat(self, ask):
        for number in count():
            if self._is_over.wait(0.2):
                return
            ask(number)

    def _order(self, number):
        if place := self.reader.ask(FLASK, "POST", f"/orders/item-{number}"):
            self.orders[f"item-{number}"] = place

    def _set(self, number):
        if self.reader.ask(1 + number % 4, "PUT", f"/settings/{number}?value=v{number}"):
            self.settings.append(number)

    def _import(self, number):
        if token := self.reader.ask(number % 3, "POST", "/import"):
            self.tokens.append(token)


def assert_has(state, orders, settings):
    assert len(set(state["orders"])) == len(state["orders"]), "an order counts twice"
    assert orders.items() <= {item: place for place, item in enumerate(state["orders"], 1)}.items()
    assert {f"settings/{number}": f"v{number}" for number in settings}.items() <= state["keys"].items()
    assert (state["orders"][0], state["keys"]["settings/colour"]) == ("cancelled", "green")


def test_the_service_has_at_most_thirty_lines():
    assert len(dict(FILE.findall(PAGE.read_text()))["shop.py"].splitlines()) <= 30


@pytest.fixture
def reader(tmp_path_factory, monkeypatch):
    for name in [name for name in os.environ if name.startswith("PYRAFT_") or name in UNSET]:
        monkeypatch.delenv(name)
    source, folder = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("shop")
    install(build_wheel(copy_source(source), "--wheel", PYRAFT_COMPILE="0"), folder)
    link_requirements(folder, "service", "fastapi", "uvicorn", "flask", "gunicorn")
    monkeypatch.setenv("HOME", str(folder))
    monkeypatch.setenv("no_proxy", "*")
    with Reader(folder) as reader:
        try:
            yield reader
        finally:
            reader.stop_all(60)  # gunicorn has to end its workers
            for id in reader.nodes:
                print(f"terminal {id}:", *re.findall(r"^(?!.*HTTP/1.1\" 200).+", reader.tail(id, 2000), re.M), sep="\n")


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
def test_nothing_acknowledged_is_lost_in_a_crash_a_replacement_an_upgrade_or_a_restore(reader):
    first, nodes, to_nodes, gunicorn, to_flask, *operations, backup, restore, restored = reader.blocks
    assert first == INSTALL
    reader.open_terminals(nodes + gunicorn)
    reader.wait_for(1, 2, 3, FLASK)
    _, token = map(int, map(reader.type, to_nodes))
    place, next_token, shown = map(json.loads, map(reader.type, to_flask))
    assert (place, shown["orders"], shown["keys"]["settings/colour"]) == (1, ["tea"], "green")
    assert next_token > token

    load = Load(reader)
    with load.running():
        operate(reader, load, *operations)
        before = dict(load.orders), list(load.settings)
        turn = reader.state()["keys"]["report"]
        reader.type(*backup)
        load.wait_for_more()
    assert_has(reader.state(), load.orders, load.settings)
    assert load.tokens == sorted(set(load.tokens))

    for id in (FLASK, 1, 2, 4):
        reader.interrupt(id)
    with ThreadPoolExecutor() as pool:
        list(pool.map(reader.type, restore))
    reader.open_terminals(restored + gunicorn)
    assert_has(reader.state(), *before)
    assert int(reader.type(to_flask[1])) > load.tokens[-1]
    assert len(reader.state()["orders"]) < max(load.orders.values()), "the backup was to be older than the last order"
    reader.until(lambda: reader.state()["keys"]["report"] > turn + 1)


def operate(reader, load, crash, join, status, upgrade):
    """Kill the leader, replace it, and roll out version 2."""

    def is_well():
        done = reader.attempt(f"{status[0]} --json")
        return done.returncode == 0 and json.loads(done.stdout)["groups"][0]["voters"] == [1, 2, 4]

    def wait_until_well(id):
        reader.wait_for(id)
        load.wait_for_more()
        reader.until(is_well)

    transfer, kill, remove = crash
    load.wait_for_more()
    reader.until(lambda: reader.attempt(transfer).returncode == 0)
    reader.type(kill)
    assert reader.wait(3, PATIENCE) == -signal.SIGKILL
    load.wait_for_more()
    reader.type(remove)
    reader.open_terminals(join)
    wait_until_well(4)

    shop = reader.folder / "shop.py"
    shop.write_text(shop.read_text().replace("\napp = ", f"\n{reader.addition}\napp = "))
    for id in (1, 2, 4):
        if id == 4:
            assert reader.attempt(upgrade[0]).returncode == 1, "node 4 has version 1"
            assert "VersionError" in reader.attempt(upgrade[1]).stderr
        reader.interrupt(id)
        reader.start(id)
        wait_until_well(id)
    for command in upgrade:
        reader.type(command)
