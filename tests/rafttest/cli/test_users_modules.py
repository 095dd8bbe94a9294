"""The installed `rafttest` finds the user's modules in the current directory, as `python -m rafttest` does.

It names a module that is missing.
"""

import subprocess
import sys

import pytest

from rafttest.__main__ import main

BANK = """
from rafttest.host_sim.application import Ledger

class Bank(Ledger):
    pass
"""


@pytest.mark.long
def test_command_imports_a_users_module_from_the_current_directory(tmp_path):
    (tmp_path / "bank.py").write_text(BANK)
    script = "import sys; from rafttest.__main__ import cli; sys.exit(cli())"
    command = [sys.executable, "-P", "-c", script, "sim-host", "--machine", "bank:Bank", "--seed", "1", "--until", "1"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("command", [["sim-loop"], ["sim-host", "--machine"]])
@pytest.mark.parametrize(
    ("module", "said"),
    [
        ("absent_helper", "No module named 'absent_helper'"),
        ("rocksdict", "it needs the extra `rocksdb` (rocksdict is missing): pip install 'pyraft-core[rocksdb]'"),
    ],
)
def test_simulator_exits_2_and_names_a_missing_module_that_the_users_code_imports(
    command, module, said, tmp_path, monkeypatch, capsys
):
    (tmp_path / "needy.py").write_text(f"import {module}")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "rocksdict", None)
    with pytest.raises(SystemExit, match="2"):
        main([*command, "needy:Mine"])
    assert f"cannot load needy:Mine: {said}\n" in capsys.readouterr().err
