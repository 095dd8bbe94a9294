"""`--results` skips a seed only if the user's code is the same, and says what it has skipped."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

import rafttest
from rafttest.__main__ import main
from rafttest.seeds import results

pytestmark = pytest.mark.long

MACHINE = """
from rafttest.host_sim.application import Ledger
{top}

class Mine(Ledger):
    def make_machine(self):
        {inside}
        return super().make_machine()
"""
PROGRAM = """
from rafttest.loop_sim import Program

class Mine(Program):
    def start(self, place):
        raise KeyError("{}")
    def make_call(self, random, number): ...
    async def call(self, node, call): ...
"""
NOT_RUN = "(1 seeds not run, but read from --results)"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def simulate(home, *arguments):
    path = os.pathsep.join([str(Path(rafttest.__file__).parents[1]), str(home / "site-packages")])
    command = [sys.executable, "-B", "-m", "rafttest", *arguments, "--seed=1", "--until=1", "--results=seeds.jsonl"]
    environment = {**os.environ, "PYTHONPATH": path}
    done = subprocess.run(command, cwd=home, env=environment, capture_output=True, text=True, check=False)
    assert done.stderr == ""
    return done.returncode, done.stdout


@pytest.mark.parametrize(
    ("folder", "top", "inside", "helper"),
    [
        ("app", "import importlib; importlib.import_module('helper')", "pass", "helper.py"),
        ("app", "import library", "pass", "site-packages/library/__init__.py"),
        ("app", "", "from space.inner import helper", "space/inner/helper.py"),
        ("site-packages/app", "", "from . import helper", "site-packages/app/helper.py"),
    ],
    ids=["imported by name", "installed library", "imported in a run", "installed target"],
)
def test_seed_in_a_results_file_is_rerun_if_an_imported_module_changes_but_not_for_an_unused_file(
    folder, top, inside, helper, tmp_path
):
    write(tmp_path / folder / "mine.py", MACHINE.format(top=top, inside=inside))
    write(tmp_path / helper, "LIMIT = 1")
    command = (tmp_path, "sim-host", "--machine", "app.mine:Mine")
    assert simulate(*command)[0] == 0
    write(tmp_path / folder / "unused.py", "")
    assert NOT_RUN in simulate(*command)[1]
    write(tmp_path / helper, "LIMIT = 2")
    assert "not run" not in simulate(*command)[1]


def test_stored_seed_is_rerun_after_an_imported_module_is_renamed(tmp_path):
    write(tmp_path / "mine.py", MACHINE.format(top="", inside="import helper"))
    write(tmp_path / "helper.py", "")
    assert simulate(tmp_path, "sim-host", "--machine", "mine:Mine")[0] == 0
    (tmp_path / "helper.py").rename(tmp_path / "other.py")
    assert simulate(tmp_path, "sim-host", "--machine", "mine:Mine")[0] != 0


def test_stored_failure_is_reported_without_a_rerun_until_the_program_changes(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    write(tmp_path / "mine.py", PROGRAM.format("first bug"))
    assert simulate(tmp_path, "sim-loop", "mine:Mine")[0] == 1
    code, said = simulate(tmp_path, "sim-loop", "mine:Mine")
    assert code == 1
    assert said.startswith("seed 1 violates ")
    assert "first bug" in said
    assert "  again: python -m rafttest sim-loop mine:Mine --seed 1 --until 1\n" in said
    assert NOT_RUN in said
    write(tmp_path / "mine.py", PROGRAM.format("second bug"))
    assert "second bug" in simulate(tmp_path, "sim-loop", "mine:Mine")[1]


def test_seed_whose_stored_result_has_no_code_hash_is_rerun_and_the_old_result_is_kept(tmp_path):
    write(tmp_path / "mine.py", MACHINE.format(top="", inside="pass"))
    simulate(tmp_path, "sim-host", "--machine", "mine:Mine")
    file = tmp_path / "seeds.jsonl"
    stored = json.loads(file.read_text())
    old = json.dumps({**stored, "commit": stored["commit"].partition("+")[0]})
    file.write_text(f"{old}\n")
    assert simulate(tmp_path, "sim-host", "--machine", "mine:Mine")[0] == 0
    assert file.read_text().splitlines() == [old, json.dumps(stored)]


def test_stored_seed_is_rerun_after_an_upgrade_of_an_installed_pyraft(tmp_path, monkeypatch, capsys):
    def said():
        assert main(["sim", "--seed=1", "--until=1", f"--results={tmp_path / 'seeds.jsonl'}"]) == 0
        return capsys.readouterr().out

    monkeypatch.setenv("PATH", str(tmp_path))  # Without git, there is no commit.
    assert NOT_RUN not in said()
    assert NOT_RUN in said()
    monkeypatch.setattr(results, "__version__", "99.0.0")
    assert NOT_RUN not in said()
