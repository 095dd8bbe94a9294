"""Type checkers follow the types of tables."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
def test_mypy_infers_the_value_types_of_tables_and_reports_type_errors():
    pytest.importorskip("mypy")
    program = Path(__file__).with_name("typed_tables.py")
    line = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", str(program)]
    done = subprocess.run(line, cwd=program.parents[2], capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
