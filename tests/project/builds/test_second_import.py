"""Tests the warning that pyraft was imported twice.

Coverage imports a package to locate `--cov=package.module`, and then removes the new modules from sys.modules.
"""

import subprocess
import sys

import pytest

from pyraft import COMPILED

PROGRAM = """
import sys
{earlier}
before = set(sys.modules)
import {package}
for name in set(sys.modules) - before - {{{kept!r}}}:
    if name.startswith(("pyraft", "raftpb")):
        del sys.modules[name]
import {package}
"""


def warnings_of(package, kept=None):
    program = PROGRAM.format(earlier="" if package == "pyraft" else "import pyraft", package=package, kept=kept)
    errors = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stderr
    return [line for line in errors.splitlines() if "RuntimeWarning: pyraft was imported twice" in line]


@pytest.mark.parametrize("package", ["pyraft", "pyraft.io", "pyraft.host"])
def test_a_second_import_warns_only_in_the_compiled_build(package):
    assert len(warnings_of(package)) == int(COMPILED)


def test_reimporting_pyraft_with_a_submodule_still_loaded_warns_and_mentions_the_cov_flag():
    (warning,) = warnings_of("pyraft", kept="pyraft.core.rawnode")
    assert "give --cov a top-level package or a folder" in warning
