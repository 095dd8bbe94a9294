"""Compiled modules avoid mypyc's pitfalls, and `help()` shows the same docstrings and signatures in either build."""

from __future__ import annotations

import ast
import inspect
import runpy
from collections.abc import Callable, Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest

import pyraft
import pyraft.aio
import raftpb

ROOT = Path(__file__).parents[3]
SETUP = ROOT / "setup.py"


def compiled_modules() -> list[str]:
    """The sources of all that setup.py compiles."""
    return runpy.run_path(str(SETUP))["MODULES"]


@pytest.mark.slow
@pytest.mark.checkout
def test_constants_of_compiled_modules_are_final() -> None:
    """In code that mypyc compiles, each use of a module constant without `Final` is a dict lookup of over 100
    instructions. For speed, every constant of a compiled module must therefore be `Final`.
    """
    found = {
        f"{module}: {target.id}"
        for module in compiled_modules()
        for node in ast.parse((ROOT / module).read_text(encoding="utf-8")).body
        if isinstance(node, ast.Assign)
        for target in node.targets
        if isinstance(target, ast.Name) and target.id.isupper() and len(target.id) > 1  # T is a type variable
    }
    assert not found


@pytest.mark.slow
@pytest.mark.checkout
def test_compiled_coroutines_bind_each_exception_type_to_its_own_variable() -> None:
    """In a coroutine or generator, mypyc 2.4.1 fixes the type of `error` at the first `except A as error`. A later
    `except B as error` then raises TypeError, so each exception type needs its own variable.
    """
    found = []
    for module in compiled_modules():
        for function in ast.walk(ast.parse((ROOT / module).read_text(encoding="utf-8"))):
            if not isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                continue
            nodes = list(ast.walk(function))
            if isinstance(function, ast.AsyncFunctionDef) or any(isinstance(one, ast.Yield) for one in nodes):
                caught = {
                    (one.name, ast.unparse(one.type))
                    for one in nodes
                    if isinstance(one, ast.ExceptHandler) and one.name
                }
                if len(caught) > len(dict(caught)):
                    found.append(f"{module}: {function.name}")
    assert not found


def sources() -> Iterator[tuple[str, Path]]:
    """Every module of the library, and its source, which lies beside the compiled one."""
    for package in (raftpb, pyraft):
        folder = Path(package.__file__ or "").parent
        for path in sorted(set(folder.rglob("*.py")) - {folder / "util" / "native" / "windows.py"}):
            name = ".".join((package.__name__, *path.relative_to(folder).with_suffix("").parts))
            is_outside = name.startswith(("pyraft.examples.", "pyraft.util.pyinstaller.hook-"))
            if name.endswith("rocksdb") and not find_spec("rocksdict"):
                continue
            if path.stem not in {"__main__", "raft_pb2"} and not is_outside:
                yield name.removesuffix(".__init__"), path


def documented(thing: object, tree: ast.AST, name: str) -> Iterator[tuple[str, object, str]]:
    """What has a docstring in the source: its name, the object that `help()` is asked about, and the text."""
    text = ast.get_docstring(tree) if isinstance(tree, ast.Module | ast.ClassDef | ast.FunctionDef) else None
    if text:
        yield name, thing, text
    if isinstance(tree, ast.Module | ast.ClassDef):
        for node in tree.body:
            is_slot = isinstance(tree, ast.ClassDef) and getattr(node, "name", "").startswith("__")
            if (
                isinstance(node, ast.ClassDef | ast.FunctionDef) and not is_slot
            ):  # of a slot, CPython tells its own text
                yield from documented(getattr(thing, node.name), node, f"{name}.{node.name}")


@pytest.mark.slow
def test_help_shows_the_docstrings_of_the_source() -> None:
    """The mypyc compiler drops all docstrings, so a build step (c_passes.py) puts them back. `help()` must show the
    same text for a compiled module as for its source.
    """
    wrong = []
    for name, path in sources():
        found = list(documented(import_module(name), ast.parse(path.read_text(encoding="utf-8")), name))
        if not found:
            wrong.append(f"{name} has no docstring")
        wrong += [what for what, thing, text in found if inspect.getdoc(thing) != text]
    assert wrong == []


PUBLIC = {
    f"{package.__name__}.{name}": getattr(package, name)
    for package in (pyraft, pyraft.aio, raftpb)
    for name in package.__all__
    if inspect.isclass(getattr(package, name)) or inspect.isroutine(getattr(package, name))
}


def has_text(thing):
    return bool((inspect.getdoc(thing) or "").strip())


def test_every_public_class_and_function_has_its_own_docstring() -> None:
    assert [name for name, thing in PUBLIC.items() if not has_text(thing)] == []
    assert [name for name, thing in PUBLIC.items() if inspect.isclass(thing) and "__doc__" not in vars(thing)] == []


def test_every_public_method_and_property_has_a_docstring() -> None:
    members = {
        f"{path}.{name}": getattr(cls, name)
        for path, cls in PUBLIC.items()
        if inspect.isclass(cls)
        for name in vars(cls)
        if not name.startswith("_")
    }
    methods = {name: one for name, one in members.items() if inspect.isroutine(one) or isinstance(one, property)}
    assert [name for name, method in methods.items() if not has_text(method)] == []


def callables(thing: object, tree: ast.Module | ast.ClassDef) -> Iterator[tuple[Callable[..., object], ast.arguments]]:
    """Functions, methods and classes with their parameters, but for private ones."""
    for node in tree.body:
        if isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            yield from callables(getattr(thing, node.name), node)
        elif isinstance(node, ast.FunctionDef):
            if node.name == "__init__" and callable(thing):
                yield thing, node.args
            elif not node.name.startswith("_") and "overload" not in map(ast.unparse, node.decorator_list):
                found = getattr(thing, node.name)
                if callable(found):  # and no property
                    yield found, node.args


@pytest.mark.slow
def test_runtime_signatures_match_the_source() -> None:
    trees = {name: ast.parse(path.read_text(encoding="utf-8")) for name, path in sources()}
    wrong = []
    for found, arguments in (one for name, tree in trees.items() for one in callables(import_module(name), tree)):
        # Only the names and order of the parameters are compared, and which of them have a default.
        given = [(one.name, one.default is not one.empty) for one in inspect.signature(found).parameters.values()]
        by_place = [*arguments.posonlyargs, *arguments.args]
        without = len(by_place) - len(arguments.defaults)
        due = [(one.arg, place >= without) for place, one in enumerate(by_place)]
        due += [(arguments.vararg.arg, False)] if arguments.vararg is not None else []
        due += [
            (one.arg, default is not None)
            for one, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
        ]
        due += [(arguments.kwarg.arg, False)] if arguments.kwarg is not None else []
        bound = 1 if due[:1] in ([("self", False)], [("cls", False)]) and given[:1] != due[:1] else 0
        if given != due[bound:]:
            wrong.append((found, given, due[bound:]))
    assert wrong == []


@pytest.mark.skipif(not pyraft.COMPILED, reason="only what is compiled has texts for its attributes")
def test_compiled_attribute_has_its_docstring() -> None:
    applied = vars(pyraft.BasicStatus)["applied"]
    assert inspect.getdoc(applied) == "Highest index that the application has acknowledged as applied."


@pytest.mark.slow
@pytest.mark.checkout
def test_compiled_modules_set_the_exception_cause_explicitly_in_every_raise_from():
    """The mypyc compiler drops the cause in `raise ... from`, so compiled modules must set it with the helper
    `with_cause`. Without its cause, an error from a full disk would be mistaken for a damaged data directory.
    """
    lacking = [
        f"{module}:{node.lineno}"
        for module in compiled_modules()
        for node in ast.walk(ast.parse((ROOT / module).read_text()))
        if isinstance(node, ast.Raise) and node.cause is not None and not isinstance(node.cause, ast.Constant)
        if not ast.unparse(node.exc).startswith("with_cause(")
    ]
    assert lacking == []


def test_deleting_a_settable_raw_node_property_raises_attribute_error():
    """Deleting a property of a class that mypyc compiled would crash the interpreter, so the build adds a check that
    raises AttributeError. Users meet this case because `mock.patch.object` deletes an attribute that it has patched.
    """
    node = pyraft.RawNode(pyraft.Config(id=1, storage=pyraft.MemoryStorage()))
    with pytest.raises(AttributeError):
        del node.max_entry_size
