"""A short command does not wait for the imports of the others."""

import subprocess
import sys
from importlib.resources import files

import pytest

TRACE = str(files("rafttest.trace") / "election.txt")


@pytest.mark.slow
@pytest.mark.parametrize("words", [["--help"], ["replay", TRACE], ["view", TRACE]], ids=lambda words: words[0])
def test_command_imports_no_simulator_and_no_io(tmp_path, words):
    command = [sys.executable, "-X", "importtime", "-m", "rafttest", *words]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    modules = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert modules & {"rafttest", "rafttest.sim", "pyraft.io", "pyraft.host", "asyncio"} == {"rafttest"}
