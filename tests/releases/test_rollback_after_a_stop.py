"""Release 0.17 starts on a directory with `last-stop` or a list of dropped nodes, and today's code takes it back."""

import pytest
from released_code import ROOT, TODAY, V0_17, run

from pyraft.__main__ import main as pyraft
from pyraft.processes import free_ports

pytestmark = pytest.mark.long

PROGRAM = ROOT / "tests" / "releases" / "programs" / "restarted_shop.py"


@pytest.mark.parametrize("recovery", [None, ["--group=service"], []], ids=["stopped", "one group", "all groups"])
def test_writes_that_0_17_has_served_in_between_are_kept_and_not_reported_as_a_change(tmp_path, recovery):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(1 if recovery is None else 2)]
    assert run(TODAY, PROGRAM, tmp_path, 19, *addresses) == "tax 19\n"
    assert (tmp_path / "1" / "last-stop").exists()
    if recovery is not None:
        assert pyraft(["recover", str(tmp_path / "1"), *recovery, "--yes"]) == 0
    assert run(V0_17, PROGRAM, tmp_path, 19, addresses[0]) == "tax 38\n"
    assert run(TODAY, PROGRAM, tmp_path, 19, addresses[0]) == "tax 57\n"
    assert run(V0_17, PROGRAM, tmp_path, 19, addresses[0]) == "tax 76\n"
    assert "this start has changed Shop.tax" in run(TODAY, PROGRAM, tmp_path, 21, addresses[0])
