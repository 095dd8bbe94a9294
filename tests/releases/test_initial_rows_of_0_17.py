"""The first step of the upgrade note "From 0.17", on a log that 0.17 wrote and that begins at index 1."""

from pathlib import Path

import pytest
from released_code import TODAY, V0_17, run

from pyraft.processes import free_ports

PROGRAM = Path(__file__).parent / "programs" / "initial_rows.py"


@pytest.mark.long
@pytest.mark.parametrize(("step", "balances"), [("put-back", "700 700"), ("replace", "700 800")])
def test_replaced_member_gets_the_founders_rows_only_if_the_inserts_are_put_back(step, balances, tmp_path):
    places = [tmp_path, *(f"127.0.0.1:{port}" for port in free_ports(3))]
    run(V0_17, PROGRAM, "found", *places)
    assert "balances: 800 900" in run(V0_17, PROGRAM, "remove", *places)
    assert f"balances: {balances}" in run(TODAY, PROGRAM, step, *places)
