"""An index is an `int` to a user's type checker, which reads `raftpb/integers.pyi`, and a machine integer to mypyc."""

import re
import runpy
import shutil
import subprocess
import sys

import pytest
from code_blocks import ROOT

pytestmark = [pytest.mark.long, pytest.mark.checkout]

PROGRAM = """
from raftpb import Entry

ratio: float = Entry(index=1).index / Entry(index=2).index
key: bytes = Entry().term.to_bytes(8, "big")
Entry(index="1")  # type: ignore[arg-type]
"""


@pytest.fixture
def folder(tmp_path):
    shutil.copytree(ROOT / "raftpb", tmp_path / "raftpb")
    return tmp_path


def test_mypy_takes_an_index_for_an_ordinary_int(folder):
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "-c", PROGRAM]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_mypyc_stores_an_index_as_a_machine_integer(folder):
    setup = runpy.run_path(str(ROOT / "setup.py"))
    modules = [module for module in setup["MODULES"] if module.startswith("raftpb/")]
    translate = "import sys, mypyc.build; mypyc.build.mypycify(sys.argv[1:], group_name='part')"
    subprocess.run([sys.executable, "-c", translate, *modules, *setup["MYPY_FLAGS"]], cwd=folder, check=True)
    headers = "".join(path.read_text() for path in folder.glob("build/__native*.h"))
    assert set(re.findall(r"(\w+) _index;", headers)) == {"int64_t"}
