"""Up to 0.13 a snapshot's file could not seek, so libraries copied it at once. Now they may read it after `close`."""

from pathlib import Path

import pytest
from released_code import TODAY, V0_13, run

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "lazy_node.py"


def test_program_that_reads_its_snapshot_after_the_with_block_keeps_working(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    for version, text in [(V0_13, "a"), (V0_13, "ab"), (TODAY, "abc"), (TODAY, "abcd")]:
        assert run(version, PROGRAM, tmp_path, address, text[-1]).splitlines()[-1] == text
