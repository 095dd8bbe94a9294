"""Runs the procedures of docs/operating.md from seeded random states. `procedures.py` states their invariants."""

import pytest
from procedures import PROCEDURES, run_seed

QUICK = {"restore": 0, "restore_all": 1, "recover": 1, "move": 18, "replace": 1, "restart": 0, "migrate_log": 36}
MORE = {"restore": 3, "restore_all": 1, "recover": 9, "move": 2, "replace": 2, "restart": 1, "migrate_log": 2}


@pytest.mark.long
@pytest.mark.parametrize("procedure", PROCEDURES)
def test_interrupted_procedure_keeps_the_acknowledged_writes_of_its_source(procedure, tmp_path):
    run_seed(procedure, QUICK[procedure], tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(("procedure", "seed"), [(one, 100 + n) for one in PROCEDURES for n in range(MORE[one])])
@pytest.mark.extended
def test_interrupted_procedure_keeps_the_acknowledged_writes_of_its_source_on_more_seeds(procedure, seed, tmp_path):
    run_seed(procedure, seed, tmp_path)
