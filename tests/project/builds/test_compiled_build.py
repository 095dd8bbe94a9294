"""There is one compiled build. Above the core nothing public is compiled, and every build gives the same outcome."""

import ast
import asyncio
import inspect
import os
import re
import runpy
import subprocess
import sys
import sysconfig
import warnings
from importlib import import_module
from importlib.machinery import EXTENSION_SUFFIXES
from types import SimpleNamespace

import pytest
from interpreted import INTERPRETED_PYTHON
from public_api import LIBRARY, ROOT, compiled_modules, public_things

import pyraft
from pyraft.host.log.writer import LogWriter

DIFFERENCES_OF_THE_CORE = {
    "core/test_deserialized_values.py": "compiled classes refuse fields of a wrong type, and subclasses",
    "core/test_misuse.py": "compiled, a bool that is passed for a number is that number",
    "host/log/test_disk.py": "compiled, a value with a number beyond 2^63 - 1 cannot be made",
    "simulators/leases/test_lease_search.py": "compiled, the core cannot be patched",
    "project/builds/test_build.py": "interpreted, attributes have no docstrings at run time",
}
"""The files in which a test depends on the build. The list may only shrink."""


@pytest.mark.parametrize("choice", ["auto", "1"])
def test_setup_compiles_the_same_modules_whether_pyraft_compile_is_auto_or_1(choice, monkeypatch):
    extensions = runpy.run_path(str(ROOT / "setup.py"))["extensions"]
    monkeypatch.setitem(extensions.__globals__, "translate", lambda modules: modules)
    monkeypatch.setitem(sysconfig.get_config_vars(), "Py_GIL_DISABLED", 0)
    monkeypatch.setitem(extensions.__globals__, "problem_of_compiler", lambda *flags: "")
    monkeypatch.setattr(sys, "argv", ["setup.py", "bdist_wheel"])
    monkeypatch.setenv("PYRAFT_COMPILE", choice)
    assert extensions() == extensions.__globals__["MODULES"]


def test_setup_on_windows_compiles_nothing_by_default_and_records_the_reason(monkeypatch):
    setup = runpy.run_path(str(ROOT / "setup.py"))
    windows = SimpleNamespace(platform="win32", argv=["setup.py", "bdist_wheel"])
    monkeypatch.setitem(setup["extensions"].__globals__, "sys", windows)
    monkeypatch.setitem(setup["extensions"].__globals__, "translate", lambda modules: modules)
    monkeypatch.delenv("PYRAFT_COMPILE", raising=False)
    assert setup["extensions"]() == []
    assert setup["WHY_INTERPRETED"] == ["the compiled build is untested on Windows."]


def test_setup_on_free_threaded_python_compiles_only_on_request_and_otherwise_records_why(monkeypatch):
    setup = runpy.run_path(str(ROOT / "setup.py"))
    monkeypatch.setitem(sysconfig.get_config_vars(), "Py_GIL_DISABLED", 1)
    monkeypatch.setitem(setup["extensions"].__globals__, "translate", lambda modules: modules)
    monkeypatch.setattr(sys, "argv", ["setup.py", "bdist_wheel"])
    monkeypatch.setenv("PYRAFT_COMPILE", "1")
    assert (setup["extensions"](), setup["WHY_INTERPRETED"]) == (setup["MODULES"], [])
    monkeypatch.delenv("PYRAFT_COMPILE")
    assert setup["extensions"]() == []
    assert "free-threaded" in setup["WHY_INTERPRETED"][0]


def test_a_compiled_await_passes_on_a_cancellation_without_a_warning():
    async def cancel_a_wait():
        writer = LogWriter(SimpleNamespace(maintain=lambda: None, load=lambda group: None, close=lambda: None))
        waiting, cancellation = writer.load(1), asyncio.CancelledError("the reason")
        waiting.send(None)
        try:
            with warnings.catch_warnings(action="error"), pytest.raises(asyncio.CancelledError) as raised:
                waiting.throw(cancellation)
            assert raised.value is cancellation
        finally:
            await writer.close()

    asyncio.run(cancel_a_wait())


@pytest.mark.parametrize("changed", ["group.c", "misc_ops.c"])
def test_build_fails_if_mypyc_generates_c_code_in_which_the_coroutine_throw_call_cannot_be_patched(changed, tmp_path):
    throw_one_argument = runpy.run_path(str(ROOT / "c_passes.py"))["throw_one_argument"]
    (tmp_path / "group.c").write_text("#include <misc_ops.c>")
    (tmp_path / "misc_ops.c").write_text("PyObject_CallFunctionObjArgs(_m, type, value, traceback, NULL)")
    (tmp_path / changed).write_text("what a later mypyc writes")
    with pytest.raises(SystemExit, match="throw_one_argument"):
        throw_one_argument([tmp_path / "group.c"], tmp_path)


def test_setup_on_a_python_before_3_11_exits_and_names_the_required_version(monkeypatch):
    with monkeypatch.context() as patch:
        import_module("setuptools.command.build_ext")  # It looks at the version, too.
        patch.setattr(sys, "version_info", (3, 9, 6))
        with pytest.raises(SystemExit, match=r"needs Python 3\.11 or later"):
            runpy.run_path(str(ROOT / "setup.py"))


@pytest.mark.parametrize("path", ["package/errors.py", r"package\\errors.py"])
def test_build_restores_class_docstrings_for_both_posix_and_windows_source_paths(path, tmp_path, monkeypatch):
    put_in_docstrings = runpy.run_path(str(ROOT / "c_passes.py"))["put_in_docstrings"]
    monkeypatch.chdir(tmp_path)
    (tmp_path / "package").mkdir()
    (tmp_path / "package" / "errors.py").write_text('class Refused(Exception):\n    """It was refused."""\n')
    source = tmp_path / "group.c"
    source.write_text(
        f'cpy_r_r1 = CPyStatics[2]; /* \'mypyc filler docstring\' */\nCPy_AddTraceback("{path}", "<module>", 1, g);'
    )
    put_in_docstrings([source], ["package/errors.py"])
    assert 'PyUnicode_FromString("It was refused.")' in source.read_text()


def test_either_all_modules_listed_in_setup_are_compiled_or_none():
    found = {
        ".".join(path.relative_to(LIBRARY).parts).removesuffix(EXTENSION_SUFFIXES[0])
        for package in ("raftpb", "pyraft", "rafttest")
        for path in (LIBRARY / package).rglob(f"*{EXTENSION_SUFFIXES[0]}")
    }
    assert found == (compiled_modules() if pyraft.COMPILED else set())


def test_no_public_class_or_function_outside_the_raft_core_is_compiled():
    """Users subclass, patch and copy public classes, and pass them values of any type, all of which compiling with
    mypyc restricts. Outside the Raft core, only internal code may therefore be compiled.
    """
    above_the_core = {name for name in compiled_modules() if not name.startswith(("raftpb.", "pyraft.core."))}
    assert len(public_things()) > 400
    compiled = [
        f"{path}: {part.__module__}.{part.__qualname__}"
        for path, thing in public_things().items()
        for part in (thing.__mro__ if inspect.isclass(thing) else [thing])
        if part.__module__ in above_the_core
    ]
    assert compiled == []
    internal = ("pyraft.host.", "pyraft.net.", "pyraft.io.requests.")
    assert [module for module in above_the_core if not module.startswith(internal)] == []


def depends_on_the_build(path):
    """Tell whether a file skips a test, or branches, on whether the library is compiled."""
    signs = re.compile(r"\bCOMPILED\b|__file__.*endswith")
    text = path.read_text()
    if not signs.search(text):
        return False
    nodes = list(ast.walk(ast.parse(text)))
    conditions = [node.test for node in nodes if isinstance(node, ast.If)]
    conditions += [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("skipif")]
    return any(signs.search(ast.unparse(condition)) for condition in conditions)


def test_only_allowlisted_test_files_depend_on_whether_the_build_is_compiled():
    tests = ROOT / "tests"
    found = {path.relative_to(tests).as_posix() for path in tests.rglob("*.py") if depends_on_the_build(path)}
    assert found - {"project/builds/outcomes.py"} == DIFFERENCES_OF_THE_CORE.keys()


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        "rafttest sim --seed 3",
        "rafttest sim-host --seed 2 --until 40",
        pytest.param("rafttest sim-host --seed 17 --until 40", marks=pytest.mark.extended),
        "tests.simulators.service --seed 1",
        "tests.simulators.deployment --seed 1",
    ],
)
def test_simulator_seed_gives_the_same_trace_compiled_and_interpreted(command):
    def hash_in(python, hash_seed):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        said = subprocess.check_output([*python, *command.split()], env=environment, text=True)
        return re.search(r"^trace (\w+)$", said, re.MULTILINE)[1]

    assert hash_in((sys.executable, "-m"), "1") == hash_in(INTERPRETED_PYTHON, "2")
