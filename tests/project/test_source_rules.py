"""The source has no import cycles, one caller of `transfer_leader` in the host, and no possessive regex groups."""

from __future__ import annotations

import ast
import re
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Final

import grimp
import pytest

ROOT: Final = Path(__file__).parents[2]
PACKAGES: Final = ("raftpb", "pyraft", "rafttest", "examples", "benchmarks")

pytestmark = pytest.mark.checkout


@pytest.mark.slow
def test_modules_have_no_import_cycles() -> None:
    # The graph includes imports inside functions and imports for type checking.
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) - {module} for module in graph.modules}
    TopologicalSorter(imports).prepare()  # raises CycleError, which names the modules


@pytest.mark.slow
def test_host_calls_transfer_leader_in_exactly_one_place() -> None:
    found = [
        path.relative_to(ROOT).as_posix()
        for path in (ROOT / "pyraft" / "host").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Attribute) and node.attr == "transfer_leader"
    ]
    assert found == ["pyraft/host/replica/leading/transfers.py"]


def test_no_regular_expression_repeats_a_group_possessively():
    """Python 3.11.0 to 3.11.4, which includes Debian 12's Python, matches a possessive regex group such as `(?:...)*+`
    wrongly (CPython gh-106052). The library must use the equivalent atomic group `(?>(?:...)*)` instead.
    """
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if ".build" not in path.parts and re.search(r"\)[*+?]\+", text := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and re.search(r"\)[*+?]\+", node.value)
    ]
    assert not found
