"""Real nodes under traffic keep each acknowledged call through every kind of deploy, and end with equal states."""

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager, suppress

import pytest
from mixed_cluster import SECONDS, Nodes
from released_code import NEWEST, TODAY, V0_18, run, source_of

from pyraft.admin import AdminClient, AdminError
from pyraft.service import AsyncClient, HostError, State, command, query

pytestmark = pytest.mark.long

PROGRAM = """
import logging, re
from dataclasses import dataclass
from pyraft.service import Service, State, command, query

PERCENT, WORD, BANNED = {percent}, re.compile("[a-z]+"), frozenset({{"rum", "gin", "ale"}})

@dataclass
class Sale:
    tax: int
    text: str
    {field}

class Shop(State):
    sales: dict[int, Sale] = {{}}

    @command
    def sell(self, number: int) -> int:
        words = [one for one in WORD.findall("green tea") if one not in BANNED]
        logging.debug("sale %d", number)
        self.sales[number] = Sale(PERCENT, f"{{words[0]!r:>9}}")
        return PERCENT

    @query
    def taxes(self) -> dict[int, int]:
        return {{number: sale.tax for number, sale in self.sales.items()}}

app = Service(Shop)
"""


class Shop(State):
    """The client's view of the program."""

    @command
    def sell(self, number: int) -> int: ...

    @query
    def taxes(self) -> dict[int, int]: ...


class Deployment(Nodes):
    """Three nodes, and a client that sells all the time."""

    def __init__(self, directory):
        super().__init__(directory)
        self.admin = {id: f"127.0.0.1:{node.reserve_port()}" for id, node in self.nodes.items()}
        self.addresses = [f"127.0.0.1:{node.port}" for node in self.nodes.values()]
        self.acknowledged = {}
        self.refusals = []
        self.calling = asyncio.Lock()

    def begin(self, *ids, version=TODAY, python=sys.executable, percent=19, field=""):
        founders = ",".join(f"{id}=127.0.0.1:{node.peer_port}" for id, node in self.nodes.items())
        for id in ids:
            node, home = self.nodes[id], self.directory / f"code-{id}"
            home.mkdir(exist_ok=True)
            (home / "shop.py").write_text(PROGRAM.format(percent=percent, field=field))
            own = {"NODE": id, "DATA_DIR": node.data, "CLIENT_LISTEN": self.addresses[id - 1]}
            settings = {**own, "FOUNDERS": founders, "ADMIN_LISTEN": self.admin[id]}
            environment = {f"PYRAFT_{name}": str(value) for name, value in settings.items()}
            environment |= {name: value for name, value in os.environ.items() if not name.startswith("PYRAFT_")}
            environment |= {"PYTHONPATH": os.pathsep.join([str(source_of(version)), str(home)])}
            program = "import sys; sys.dont_write_bytecode = True; import shop; sys.dont_write_bytecode = False; "
            program += "from pyraft.__main__ import main; sys.exit(main(['serve', 'shop:app']))"
            with node.log.open("ab") as log:
                node.process = subprocess.Popen(
                    [python, "-c", program], cwd=home, env=environment, stdout=log, stderr=log
                )
            node.may_end = False

    async def serves(self, *ids):
        """Wait until each of the nodes has answered a query."""
        for id in ids:
            async with AsyncClient(Shop, self.addresses[id - 1], seconds=SECONDS, forward=True) as client:
                await client.call(Shop.taxes)

    async def sells(self, count=20):
        goal = len(self.acknowledged) + count
        await self.until("more sales", lambda: len(self.acknowledged) >= goal)

    async def roll(self, how, **program):
        """Replace one node at a time, while the others take calls."""
        for id in self.nodes:
            await self.end(how, id)
            await self.sells()
            self.begin(id, **program)
            await self.serves(id)

    async def edit(self, percent):
        """Deploy an edit as the manual says."""
        async with self.calling:
            await self.serves(1, 2, 3)
            await self.end("stop", 1, 2, 3)
            self.begin(1, 2, 3, percent=percent)
            await self.serves(1, 2, 3)  # Two nodes would take a call, and refuse it until the third has the edit.
        await self.sells()

    async def refuses(self, *ids, percent):
        self.begin(*ids, percent=percent)
        for node in map(self.nodes.get, ids):
            node.may_end = True
            assert await asyncio.to_thread(node.process.wait, SECONDS) == 1
            assert "other code for sell, which differs in PERCENT" in self.tail(node.id)
            self.kill(node.id)

    async def _sell(self, client):
        for number in range(10**9):
            async with self.calling:
                try:
                    self.acknowledged[number] = await client.call(Shop.sell, number)
                except HostError as error:
                    self.refusals.append(error)
            await asyncio.sleep(0.01)

    async def _groups(self):
        with suppress(AdminError):
            async with AdminClient(self.admin[1]) as admin:
                return (await admin.status()).groups[0]
        return None

    async def level(self):
        return (await self.until("a status", self._groups)).level.current

    @asynccontextmanager
    async def traffic(self):
        async with AsyncClient(Shop, self.addresses, seconds=SECONDS) as client:
            selling = asyncio.create_task(self._sell(client))
            try:
                await self.sells()
                await self.serves(*self.nodes)  # Two nodes suffice for the sales; the third may still be starting.
                yield
                await self.sells()
                await self.calling.acquire()
            finally:
                selling.cancel()
            await self.serves(*self.nodes)
            states = []
            for id in self.nodes:
                async with AdminClient(self.admin[id]) as admin:
                    await admin.transfer(id)
                async with AsyncClient(Shop, self.addresses[id - 1], seconds=SECONDS) as own:
                    states.append(await own.call(Shop.taxes))
        assert states[0] == states[1] == states[2]
        assert self.acknowledged.items() <= states[0].items()
        assert not any("differs from" in node.log.read_text() for node in self.nodes.values())


def play(directory, scenario, **first):
    async def main():
        with Deployment(directory) as nodes:
            nodes.begin(1, 2, 3, **first)
            async with nodes.traffic():
                await scenario(nodes)
            return nodes

    return asyncio.run(main())


def test_service_whose_log_names_its_code_rolls_from_the_last_release_and_back(tmp_path):
    async def scenario(nodes):
        assert await nodes.level() == 4
        await nodes.roll("kill")
        await nodes.roll("stop", version=NEWEST)

    assert play(tmp_path, scenario, version=NEWEST).refusals == []


def test_service_at_level_3_stays_there_through_a_roll_and_takes_an_edit_after_its_upgrade(tmp_path):
    async def scenario(nodes):
        await nodes.roll("stop", version=NEWEST)
        await nodes.roll("stop")
        assert await nodes.level() == 3
        run(TODAY, "-m", "pyraft", "upgrade", "--admin", nodes.admin[1])
        assert await nodes.level() == 4
        await nodes.sells()
        await nodes.edit(21)

    nodes = play(tmp_path, scenario, version=V0_18)
    assert (nodes.refusals, {*nodes.acknowledged.values()}) == ([], {19, 21})


@pytest.mark.extended
def test_new_field_rolls_forward_and_back(tmp_path):
    async def scenario(nodes):
        assert await nodes.level() == 4
        await nodes.roll("kill", field="note: str = ''")
        await nodes.roll("stop")

    assert play(tmp_path, scenario).refusals == []


@pytest.mark.extended
def test_edit_is_refused_under_its_calls_and_is_deployed_and_rolled_back_between_them(tmp_path):
    async def scenario(nodes):
        await nodes.end("stop", 3)
        await nodes.sells()
        await nodes.refuses(3, percent=21)
        nodes.begin(3)
        await nodes.edit(21)
        await nodes.edit(19)

    taxes = [*play(tmp_path, scenario).acknowledged.values()]
    assert (taxes[0], taxes[-1], 21 in taxes) == (19, 19, True)


def test_edit_after_a_kill_of_all_nodes_waits_for_the_earlier_code(tmp_path):
    async def scenario(nodes):
        await nodes.end("kill", 1, 2, 3)
        await nodes.refuses(1, 2, 3, percent=21)
        nodes.begin(1, 2, 3)
        await nodes.sells()
        await nodes.edit(21)

    assert {*play(tmp_path, scenario).acknowledged.values()} == {19, 21}


@pytest.mark.extended
@pytest.mark.skipif(
    "OTHER_PYTHON" not in os.environ, reason="needs OTHER_PYTHON: another Python with the extra `service`"
)
def test_another_version_of_python_rolls_without_a_statement(tmp_path):
    python = os.environ["OTHER_PYTHON"]
    assert (
        int(subprocess.check_output([python, "-c", "import sys; print(sys.version_info.minor)"]))
        != sys.version_info.minor
    )
    assert play(tmp_path, lambda nodes: nodes.roll("kill", python=python)).refusals == []
