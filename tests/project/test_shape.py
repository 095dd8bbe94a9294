"""The shape of the source: no circles among modules, and one owner for each piece of state."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from importlib.util import resolve_name
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[2]
PACKAGES: Final = ("raftpb", "pyraft", "rafttest", "examples", "benchmarks")

pytestmark = pytest.mark.checkout


def files() -> Iterator[tuple[str, Path]]:
    """Every module of the packages, by its name; what was generated or built is none."""
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            parts = path.relative_to(ROOT).with_suffix("").parts
            if ".build" in parts or "peers" in parts or parts[-1] == "raft_pb2":
                continue
            yield ".".join(parts[:-1] if parts[-1] == "__init__" else parts), path


MODULES: Final = dict(files())


def imports(name: str, tree: ast.Module) -> Iterator[str]:
    """The modules of the packages that a module imports, wherever in it, and for its types alone too."""
    package = name if MODULES[name].stem == "__init__" else name.rpartition(".")[0]
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names if alias.name in MODULES)
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            for alias in node.names:
                inner = f"{module}.{alias.name}"
                if inner in MODULES:
                    yield inner
                elif module in MODULES:
                    yield module


@cache
def tree_of(name):
    return ast.parse(MODULES[name].read_text())


@cache
def imported_by(name):
    return set(imports(name, tree_of(name))) - {name}


def circle() -> list[str]:
    """Some circle, as the modules on it; empty if there is none."""
    done: set[str] = set()

    def search(name: str, way: list[str]) -> list[str]:
        if name in way:
            return way[way.index(name) :]
        if name in done:
            return []
        for other in sorted(imported_by(name)):
            if found := search(other, [*way, name]):
                return found
        done.add(name)
        return []

    return next((found for name in MODULES if (found := search(name, []))), [])


def test_no_module_imports_itself_on_any_way() -> None:
    assert circle() == []


HOST: Final = [name for name in MODULES if name.startswith("pyraft.host.")]
DRIVER_PARTS: Final = {"node", "storage", "state"}


@pytest.mark.slow
def test_only_the_parts_of_a_group_use_its_core_and_change_its_state() -> None:
    """Looks at the modules that are given drivers, and at the names that they have for one."""
    found = []
    for name in (name for name in HOST if imported_by(name) & {"pyraft.host.replica.driver", "pyraft.host.group"}):
        for node in ast.walk(tree_of(name)):
            if not isinstance(node, ast.Attribute):
                continue
            owner = ast.unparse(node.value).partition("[")[0].rpartition(".")[2]
            is_driver = owner in ("driver", "group", "here", "_groups", "groups")
            if is_driver and (node.attr in DRIVER_PARTS or isinstance(node.ctx, ast.Store)):
                found.append(f"{name}:{node.lineno}: {ast.unparse(node)}")
    assert found == []


@pytest.mark.slow
def test_one_place_in_the_host_moves_the_leadership() -> None:
    calls = [(name, node) for name in HOST for node in ast.walk(tree_of(name)) if isinstance(node, ast.Attribute)]
    assert [name for name, node in calls if node.attr == "transfer_leader"] == ["pyraft.host.replica.leading.transfers"]


RECORDS: Final = {
    "figures _figures": "counters of the whole host, to which every part adds",
    "transaction": "what one commit is to write, filled in by whoever has begun it",
    "contents _contents log segment": "a log's summary, filled in by the code that reads or holds that log",
    "session client": "the replies of a session, which ReplicaState owns; a call for each would slow every request",
    "message item error": "values that are being made",
    "connection.text_factory context info sys": "objects of the standard library",
    "_driven.wants_snapshot": "the core's request, which whoever drives it takes back",
}
"""By their names, the objects whose fields a module of the host may assign though another defines them."""


def assignments_to_others(tree: ast.Module) -> Iterator[ast.Attribute]:
    """Yield each `x.name = `, `x.name[key] = ` and the like, unless a class of this module has a field of that name."""
    changed = [node for node in ast.walk(tree) if isinstance(getattr(node, "ctx", None), ast.Store | ast.Del)]
    own = {node.attr for node in changed if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self"}
    for kind in (node for node in ast.walk(tree) if isinstance(node, ast.ClassDef)):
        own |= {ast.unparse(line.target) for line in kind.body if isinstance(line, ast.AnnAssign)}
    for node in (node.value if isinstance(node, ast.Subscript) else node for node in changed):
        if isinstance(node, ast.Attribute) and ast.unparse(node.value) != "self" and node.attr not in own:
            yield node


@pytest.mark.slow
def test_no_module_of_the_host_assigns_the_state_of_another() -> None:
    allowed = {name for names in RECORDS for name in names.split()}
    found = []
    for name in HOST:
        for node in assignments_to_others(tree_of(name)):
            owner = ast.unparse(node.value).rpartition(".")[2]
            if allowed.isdisjoint({owner, f"{owner}.{node.attr}"}):
                found.append(f"{name}:{node.lineno}: {ast.unparse(node)}")
    assert found == []
    assert len([*assignments_to_others(ast.parse("self.a = x.a = 1; self.b.c += 1; del x.d[0]"))]) == 2


def test_no_regular_expression_repeats_a_group_possessively():
    """Python 3.11.0 to 3.11.4, so Debian 12, matches `(?:...)*+` wrongly (CPython gh-106052). Write `(?>(?:...)*)`."""
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if ".build" not in path.parts and re.search(r"\)[*+?]\+", text := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and re.search(r"\)[*+?]\+", node.value)
    ]
    assert not found
