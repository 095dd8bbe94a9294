"""Follows docs/host/guide.md word by word, from a wheel and in an empty directory."""

from __future__ import annotations

import asyncio
import re
import signal
import subprocess
import time
from contextlib import ExitStack
from importlib.metadata import distributions
from pathlib import Path

import pytest
from code_blocks import blocks_in
from installing import build_wheel, copy_source, install

from pyraft.host import Client
from pyraft.processes import free_ports

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "host" / "guide.md"

pytestmark = [pytest.mark.long, pytest.mark.checkout]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An empty directory but for `env`, where the wheel and what it requires are installed, and nothing else."""
    source, folder = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("first")
    install(build_wheel(copy_source(source), "--wheel", PYRAFT_COMPILE="0"), folder)
    return folder


def test_wheel_installs_only_pyraft_and_its_required_dependencies(folder: Path) -> None:
    packages = next((folder / "env" / "lib").glob("python*/site-packages"))
    installed = {one.metadata["Name"].replace("-", "_") for one in distributions(path=[str(packages)])}
    assert installed == {"pyraft_core", "protobuf", "sortedcontainers", "mypy_extensions", "librt", "tqdm"}


class Reader:
    """Does what the page says, with ports that are free here."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.base = free_ports(8)[0]
        text = re.sub(r"\b([89])00([0-3])\b", self._port, PAGE.read_text())
        for block in blocks_in(text, "python"):
            if block.title:
                with (folder / block.title).open("a" if block.is_continued else "w") as file:
                    file.write(block.code)
        self.commands = [block.code.splitlines() for block in blocks_in(text, "sh")]

    def _port(self, found: re.Match[str]) -> str:
        return str(self.base + 4 * (found[1] == "9") + int(found[2]))

    def start(self, command: str, terminals: ExitStack) -> subprocess.Popen[str]:
        """Type a command into a terminal of its own; what still runs when `terminals` close is killed."""
        process = subprocess.Popen(
            f"env/bin/{command}".split(), cwd=self.folder, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        terminals.enter_context(process)
        terminals.callback(process.kill)
        return process

    def value(self) -> int:
        async def read() -> int:
            async with Client([f"127.0.0.1:{self.base + node}" for node in (1, 2, 3)], seconds=120) as client:
                return int(await client.read())

        return asyncio.run(read())


def test_a_single_node_keeps_its_count_between_runs(folder: Path) -> None:
    reader = Reader(folder)
    steps = re.findall(r"^\$ (.*)\n(.*\n)", PAGE.read_text(), re.M)
    assert len(steps) == 2
    with ExitStack() as terminals:
        for command, expected in steps:
            process = reader.start(command, terminals)
            output, _ = process.communicate(timeout=120)
            assert process.returncode == 0, output
            assert expected in output.splitlines(keepends=True)


def test_each_increment_counts_once_when_the_leader_is_killed_under_load(folder: Path) -> None:
    reader = Reader(folder)
    servers, (load,) = reader.commands
    with ExitStack() as terminals:
        nodes = [reader.start(command, terminals) for command in servers]
        leader = int(read_until(nodes[0], r"group counter: node (\d) leads term \d+"))
        assert reader.value() == 0
        adding = reader.start(load, terminals)
        while (before := reader.value()) == 0 and adding.poll() is None:
            time.sleep(0.05)
        nodes[leader - 1].send_signal(signal.SIGKILL)
        assert 0 < before < 2000, "it was to be killed under load"
        output, _ = adding.communicate(timeout=300)
        assert output.splitlines()[-1] == "2000", output
        nodes[leader - 1].wait()
        read_until(reader.start(servers[leader - 1], terminals), r"group counter: node (\d) leads")
        assert reader.value() == 2000


def read_until(process: subprocess.Popen[str], pattern: str) -> str:
    """Read what a node says until it says that."""
    assert process.stdout is not None
    said = []
    for line in process.stdout:
        said.append(line)
        if found := re.search(pattern, line):
            return found[1]
    raise AssertionError("".join(said))
