"""The installed `rafttest` finds the user's modules in the current directory, as `python -m rafttest` does."""

import subprocess
import sys

import pytest

BANK = """
from rafttest.host_sim.application import Ledger

class Bank(Ledger):
    pass
"""


@pytest.mark.long
def test_a_module_of_the_current_directory_is_found(tmp_path):
    (tmp_path / "bank.py").write_text(BANK)
    script = "import sys; from rafttest.__main__ import cli; sys.exit(cli())"
    command = [sys.executable, "-P", "-c", script, "sim-host", "--machine", "bank:Bank", "--seed", "1", "--until", "1"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
