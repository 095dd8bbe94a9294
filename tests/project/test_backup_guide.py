"""The backup example of docs/operating.md, followed word by word in an empty directory."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from code_blocks import blocks_of, code_of
from test_local_replicas import RESTORE_HEADING

from pyraft.processes import free_ports

ROOT = Path(__file__).parents[2]
GUIDE = ROOT / "docs" / "operating.md"

COUNTS = re.compile(r"index \d+, \d+ bytes")
"""Another election makes them others."""


@pytest.mark.long
def test_backup_commands_print_the_output_shown_in_the_guide(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (tmp_path / "sums.py").write_text(code_of(GUIDE, "sums.py").replace("127.0.0.1:9021", address))
    blocks = [block for block in blocks_of(GUIDE, "console") if block.heading != RESTORE_HEADING]
    console = "".join(block.code for block in blocks).replace("127.0.0.1:9021", address)
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    commands = re.split(r"^\$ ", console, flags=re.MULTILINE)[1:]
    assert len(commands) == 7
    for command in commands:
        line, _, expected = command.partition("\n")
        line = re.sub(r"^pyraft ", "python -m pyraft ", line)
        done = subprocess.run(
            line, shell=True, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60, check=False
        )
        printed = COUNTS.sub("", done.stdout)
        assert (printed, done.returncode) == (COUNTS.sub("", expected), 0), f"{line}: {done.stderr}"
