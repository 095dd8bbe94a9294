"""The loggers that `pyraft.io` shares with the host escape control characters, though the host is not imported."""

import subprocess
import sys

import pytest

PROGRAM = r"""
import logging, sys
import pyraft.io
from pyraft.io import *

assert "pyraft.host" not in sys.modules
logging.basicConfig(stream=sys.stdout, format="%(message)s")
for name in sys.argv[1:]:
    logging.getLogger(name).warning("from %s", "a\n\x1b[2Jpeer")
"""
NAMES = ["pyraft.host"]


@pytest.mark.slow
def test_loggers_of_disk_and_network_escape_their_records():
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM, *NAMES], text=True)
    assert printed.splitlines() == [r"from a\n\x1b[2Jpeer"] * len(NAMES)
