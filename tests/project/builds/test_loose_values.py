"""An argument that is not of its declared type (a loose value) has the same outcome in every build.

The outcomes are recorded from the interpreted build. After a change of the API, add its parameters to a program and
run `python tests/project/builds/outcomes.py --record`. If the compiled build then differs, convert the value where
it enters the library.
"""

import ast
import enum
import inspect
import subprocess
import sys
from dataclasses import is_dataclass
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import pytest
from outcomes import RECORDED, SUBJECTS
from public_api import compiled_modules, public_things

import pyraft

HERE = Path(__file__).parent

ON_PUBLIC_NAMES = ("pyraft.admin", "pyraft.blocks", "pyraft.service", "pyraft.__main__", "rafttest", "examples")
"""These reach compiled code only through the calls that are tried; `test_import_rules.py` checks the first three."""

NOT_TRIED = {
    "Only the library makes these, and returns them.": """
        Anomalies Backup BasicStatus Choice Configuration CoreState DrivenNode Group GroupStatus Host LogWrite Members.*
        Migrated NodeAddresses PeerStatus Progress.* Recovered Request Status""",
    "The library calls these. The results of the user's own are tried.": """
        Duties.* Listener.* SqliteStateMachine.* RocksStateMachine.*""",
    "These pass their arguments on to Host and Group, in another thread.": "BlockingGroup.* BlockingHost.*",
    "These work on files, and no argument reaches compiled code.": """
        Pairs.* SnapshotReader.* SnapshotWriter.* is_removed""",
    "Only the host and its commands call these.": "MemoryLog.* SnapshotStore.*",
    "These only format the core's own values, and change nothing.": """
        describe_conf_state describe_entries describe_entry describe_hard_state describe_message describe_ready
        describe_snapshot describe_soft_state""",
}
"""Public calls that can reach compiled code and are in no program, by the reason."""


def cells_of(table):
    """Return the outcomes of a table by place and loose value."""
    header, *rows = (line.split() for line in table.splitlines())
    return {(row[0], value): outcome for row in rows for value, outcome in zip(header[1:], row[1:], strict=True)}


def recorded(subject):
    return cells_of((RECORDED / f"{subject}.txt").read_text())


def differences_of_the_core():
    lines = (HERE / "core_differences.txt").read_text().splitlines()
    rows = [line.split() for line in lines if not line.startswith("#")]
    return {(place, value) for place, *values in rows for value in values}


@pytest.mark.long
@pytest.mark.parametrize("subject", SUBJECTS)
def test_wrongly_typed_arguments_have_the_same_outcome_compiled_and_interpreted(subject):
    command = [sys.executable, HERE / "outcomes.py", subject]
    found = cells_of(subprocess.check_output(command, text=True, timeout=300))
    expected = recorded(subject)
    assert found.keys() == expected.keys(), "the programs have changed; record their outcomes"
    differing = {cell: f"{expected[cell]}, here {found[cell]}" for cell in expected if found[cell] != expected[cell]}
    allowed = differences_of_the_core() if pyraft.COMPILED and subject == "core" else set()
    assert {cell: text for cell, text in differing.items() if cell not in allowed} == {}
    assert allowed - differing.keys() == set(), "these differ no more; take them out of core_differences.txt"


@cache
def imported_by(module):
    tree = ast.parse(Path(find_spec(module).origin).read_text())
    found = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module.startswith(("pyraft", "raftpb")):
            inner = {f"{node.module}.{alias.name}" for alias in node.names}
            found |= {name if name in sys.modules else node.module for name in inner}
    return {name for name in found if name.startswith(("pyraft", "raftpb"))}


@cache
def reaches_compiled_code(module):
    seen, waiting = set(), [module]
    while waiting:
        current = waiting.pop()
        if current in compiled_modules():
            return True
        seen.add(current)
        waiting += imported_by(current) - seen
    return False


def public_calls():
    """Yield the constructors, methods and functions that need a program."""
    for path, thing in public_things().items():
        if path.startswith(ON_PUBLIC_NAMES) or not thing.__module__.startswith(("pyraft", "raftpb")):
            continue
        if not reaches_compiled_code(thing.__module__):
            continue
        if not inspect.isclass(thing):
            yield thing
        elif not issubclass(thing, BaseException | enum.Enum) and not getattr(thing, "_is_protocol", False):
            yield thing
            methods = [getattr(thing, name) for name in vars(thing) if not name.startswith("_")]
            yield from (method for method in methods if inspect.isroutine(method) and callable(method))


def test_each_public_parameter_is_tested_with_wrongly_typed_values_or_listed_as_exempt():
    tried = {place for subject in SUBJECTS for place, _ in recorded(subject)}
    lacking = {
        call.__qualname__
        for call in public_calls()
        # Python 3.11.2 overlooks the __init__ of a compiled dataclass.
        for name in inspect.signature(call.__init__ if is_dataclass(call) else call).parameters
        if name != "self" and f"{call.__qualname__}({name})" not in tried
    }
    excused = {name for names in NOT_TRIED.values() for name in names.split()}
    assert sorted(name for name in lacking if not {name, name.partition(".")[0] + ".*"} & excused) == []
    if not find_spec("rocksdict"):
        excused -= {"RocksStateMachine.*", "Pairs.*"}
    assert excused <= lacking | {name.partition(".")[0] + ".*" for name in lacking}
