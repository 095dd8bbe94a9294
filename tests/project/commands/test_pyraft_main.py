"""`python -m pyraft` says what is installed."""

import subprocess
import sys
from pathlib import Path

import pytest

import pyraft
from pyraft.__main__ import main


def test_main_prints_the_version_the_build_and_the_install_path(capsys: pytest.CaptureFixture[str]) -> None:
    assert main() == 0
    line = capsys.readouterr().out
    assert line.startswith(f"pyraft {pyraft.__version__}, ")
    assert ("compiled" in line) == pyraft.COMPILED
    assert ("pure Python" in line) != pyraft.COMPILED
    assert line.splitlines()[0].endswith(f", in {Path(pyraft.__file__).parent}")


@pytest.mark.slow
def test_python_m_pyraft_prints_the_version() -> None:
    done = subprocess.run([sys.executable, "-m", "pyraft"], capture_output=True, text=True, check=True)
    assert pyraft.__version__ in done.stdout
