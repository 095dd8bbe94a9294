"""A forked child keeps no resource of its parent's host, and does not disturb that host."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
@pytest.mark.parametrize(("log", "state"), [("sqlite", "sqlite"), ("segments", "sqlite"), ("rocksdb", "rocksdb")])
def test_host_keeps_working_after_a_fork_and_reopens_while_the_forked_child_lives(tmp_path, log, state):
    if log == "rocksdb":
        pytest.importorskip("rocksdict")
    program = Path(__file__).parents[1] / "host" / "forking_process.py"
    command = [sys.executable, "-W", "ignore::DeprecationWarning", program, tmp_path, log, state]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "done\n", "")
