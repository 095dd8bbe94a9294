"""Modules that have moved since a release keep their old import paths and logger names, and old pickles load."""

import importlib
import subprocess
import sys

import pytest
from interpreted import INTERPRETED_PYTHON
from released_code import FOURTH, run, source_of

from pyraft.moved import NEW_PATHS

MAKE_VALUES = """
import pickle, random, sys
from pyraft import *
from pyraft.host import ClientNumber

storage = MemoryStorage()
node = RawNode(Config(id=1, storage=storage, random=random.Random(1)))
node.bootstrap([Peer(1), Peer(2)])
values = [node.export_state(), node.status(), Role.StateLeader, MisuseError("text"), ClientNumber(1, 2), Peer(3)]
"""

DUMP_VALUES = """
with open(sys.argv[1], "wb") as file:
    pickle.dump(values, file)
"""

COMPARE_VALUES = """
with open(sys.argv[1], "rb") as file:
    state, status, role, error, *others = pickle.load(file)
_, new_status, new_role, new_error, *new_others = values
assert (status, role, others) == (new_status, new_role, new_others)
assert (type(error), error.args) == (type(new_error), new_error.args)
assert RawNode.from_state(Config(id=1, storage=MemoryStorage(), random=random.Random(1)), state).status() == status
"""


def test_each_old_path_is_the_same_module():
    assert [old for old, new in NEW_PATHS.items() if importlib.import_module(old) is not sys.modules[new]] == []


@pytest.mark.slow
def test_each_module_of_0_4_can_be_imported():
    """Also the internal ones. Of the earlier releases, `api.py` checks the public ones."""
    source = source_of(FOURTH)
    paths = [path.relative_to(source).with_suffix("") for path in (source / "pyraft").rglob("*.py")]
    lacking = []
    for name in sorted(".".join(path.parts).removesuffix(".__init__") for path in paths):
        try:
            importlib.import_module(name)
        except ModuleNotFoundError as error:
            if error.name != "rocksdict":  # it has no wheel for the newest Python
                lacking.append(name)
    assert len(paths) > 40
    assert lacking == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "said"),
    [
        ("import pyraft.host.driver as driver; print(driver.logger.name)", "pyraft.host.driver"),
        ("from pyraft.tracker.progress import Progress; import pyraft; print(Progress is pyraft.Progress)", "True"),
        ("import pyraft; print(pyraft.core.election.__name__)", "pyraft.core.rules.election"),
        ("from pyraft import signatures; print(signatures.__name__)", "pyraft.util.signatures"),
    ],
)
def test_an_old_path_may_be_the_first_import(program, said):
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == f"{said}\n"


@pytest.mark.slow
def test_pickles_of_0_4_load(tmp_path):
    """The release runs interpreted here, and a status loads only in the kind of build that has pickled it."""
    run(FOURTH, "-c", MAKE_VALUES + DUMP_VALUES, tmp_path / "old")
    assert b"pyraft.core_state" in (tmp_path / "old").read_bytes()
    (tmp_path / "compare.py").write_text(MAKE_VALUES + COMPARE_VALUES)
    subprocess.run([*INTERPRETED_PYTHON, "compare", "old"], cwd=tmp_path, check=True)
