"""The worker processes of `rafttest sim-loop` leave no directory behind when they are killed."""

import multiprocessing
import os
import signal
from itertools import count
from pathlib import Path

import pytest

from rafttest.__main__ import main
from rafttest.loop_sim import Program
from rafttest.seeds import processes

pytestmark = pytest.mark.slow


class Hangs(Program):
    """Notes the directory of its run in the file `$NOTES`, and never ends."""

    def start(self, place):
        Path(os.environ["NOTES"]).write_text(str(Path.cwd()))
        sum(count())

    def make_call(self, random, number):
        return number

    async def call(self, node, call):
        return None


@pytest.fixture
def notes(tmp_path, monkeypatch):
    path = tmp_path / "notes"
    path.touch()
    monkeypatch.setenv("NOTES", str(path))
    # A fork server, the default from Python 3.14 on, would give its workers the $NOTES of an earlier test.
    monkeypatch.setattr(processes, "multiprocessing", multiprocessing.get_context("spawn"))
    return path


def is_removed(directory):
    return "loop-sim-" in directory and not Path(directory).exists()


def test_ctrl_c_during_sim_loop_removes_the_temporary_directories_of_its_worker_processes(notes, monkeypatch):
    wait = processes.wait

    def wait_or_interrupt(*arguments):
        if notes.read_text():
            signal.default_int_handler(signal.SIGINT, None)
        return wait(*arguments)

    monkeypatch.setattr(processes, "wait", wait_or_interrupt)
    assert main(["sim-loop", f"{__name__}:Hangs", "--runs", "1", "--jobs", "2"]) == 130
    assert is_removed(notes.read_text())


def test_worker_directory_is_removed_after_its_simulation_hangs(notes, monkeypatch, capsys):
    wait = processes.wait

    def wait_and_lose_patience_once_it_has_started(*arguments):
        if notes.read_text():
            monkeypatch.setattr(processes, "HANG_SECONDS", 0.2)
        return wait(*arguments)

    monkeypatch.setattr(processes, "wait", wait_and_lose_patience_once_it_has_started)
    assert main(["sim-loop", f"{__name__}:Hangs", "--minutes", "0"]) == 1
    assert "seed 1 hangs" in capsys.readouterr().out
    assert is_removed(notes.read_text())
