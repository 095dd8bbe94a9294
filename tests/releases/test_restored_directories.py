"""Directories of `restore --keep-voters` open in another release, also that of a node that votes in no group."""

from pathlib import Path

import pytest
from released_code import TODAY, V0_16, run

from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parent / "programs" / "restored_nodes.py"


@pytest.mark.parametrize("start", ["start", "start-with-store"])
@pytest.mark.parametrize(("restorer", "starter"), [(TODAY, V0_16), (V0_16, TODAY)])
def test_nodes_that_one_release_has_restored_start_in_the_other_also_with_their_own_log_as_store(
    restorer, starter, start, tmp_path
):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    run(restorer, PROGRAM, "restore", tmp_path, *addresses)
    output = run(starter, PROGRAM, start, tmp_path, *addresses)
    # 0.16 left no group in the log of node 2, and such a log takes the cluster id of `founders` when a host opens it.
    assert ("counts: 3 0" if (restorer, start) == (V0_16, "start") else "counts: 3 3") in output
    assert "the empty store" not in output
