"""Directories of `restore --keep-voters` of a release open, also that of a node that votes in no group."""

from pathlib import Path

import pytest
from released_code import TODAY, V0_16, cases_since, run

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "restored_nodes.py"


@pytest.mark.parametrize("start", ["start", "start-with-store"])
@pytest.mark.parametrize("restorer", cases_since(V0_16, always=[V0_16]))
def test_nodes_that_a_release_has_restored_start_also_with_their_own_log_as_store(restorer, start, tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    run(restorer, PROGRAM, "restore", tmp_path, *addresses)
    output = run(TODAY, PROGRAM, start, tmp_path, *addresses)
    # 0.16 left no group in the log of node 2, and such a log takes the cluster id of `founders` when a host opens it.
    assert ("counts: 3 0" if (restorer, start) == (V0_16, "start") else "counts: 3 3") in output
    assert "the empty store" not in output
