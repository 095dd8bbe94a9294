"""`python -OO` removes the docstrings from which commands take their descriptions."""

import subprocess
import sys

import pytest
from code_blocks import ROOT

PROGRAM = """
import contextlib, sys
from examples.shardkv.__main__ import main

for command in sys.argv[1:]:
    with contextlib.suppress(SystemExit):
        main([command, "--help"])
"""


@pytest.mark.long
def test_each_command_of_shardkv_prints_its_usage_without_docstrings():
    commands = ["local", "ctl", "backup", "verify", "restore", "chaos", "load", "fill", "serve"]
    printed = subprocess.check_output([sys.executable, "-OO", "-c", PROGRAM, *commands], cwd=ROOT, text=True)
    assert [command for command in commands if f"usage: shardkv {command}" not in printed] == []
