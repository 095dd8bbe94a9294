"""Runs the procedures of docs/operating.md from seeded random states. `procedures.py` states their invariants."""

import pytest
from procedures import PROCEDURES, run_seed

QUICK = {"restore": 0, "restore_all": 1, "recover": 1, "move": 18, "replace": 1, "restart": 0, "migrate_log": 36}
MORE = {"restore": 3, "restore_all": 1, "recover": 9, "move": 2, "replace": 2, "restart": 1, "migrate_log": 2}


@pytest.mark.long
@pytest.mark.parametrize("procedure", PROCEDURES)
def test_interrupted_admin_procedure_keeps_acked_writes_of_the_backup_or_surviving_nodes(procedure, tmp_path):
    run_seed(procedure, QUICK[procedure], tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(("procedure", "seed"), [(one, 100 + n) for one in PROCEDURES for n in range(MORE[one])])
@pytest.mark.extended
def test_interrupted_admin_procedure_keeps_acked_writes_of_the_backup_or_survivors_on_many_seeds(
    procedure, seed, tmp_path
):
    run_seed(procedure, seed, tmp_path)
