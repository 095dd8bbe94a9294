"""A library may read a snapshot's file after `close`, as the API page of `SnapshotReader.open` promises."""

from pathlib import Path

import pytest
from released_code import NEWEST, TODAY, run

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "lazy_node.py"


def test_program_that_reads_its_snapshot_after_the_with_block_keeps_working(tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    for version, text in [(NEWEST, "a"), (NEWEST, "ab"), (TODAY, "abc"), (TODAY, "abcd")]:
        assert run(version, PROGRAM, tmp_path, address, text[-1]).splitlines()[-1] == text
