"""The library makes the calls that differ between the systems only through `pyraft.util.native`."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import pyraft

LIBRARY = Path(pyraft.__file__).parent
NATIVE = LIBRARY / "util" / "native"
MODULES = {"fcntl", "resource", "msvcrt"}
FUNCTIONS = {
    "os": "open pread pwrite pwritev fsync fdatasync rename replace remove unlink rmdir kill register_at_fork",
    "shutil": "rmtree move",
}
METHODS = {"unlink", "rmdir", "add_reader", "add_signal_handler", "send_signal"}


def direct_calls(source):
    """Yield the imports and calls in `source` that belong into the package."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names) if MODULES & {alias.name for alias in names}:
                yield ast.unparse(node)
            case ast.Attribute(ast.Name(module), name) if name in FUNCTIONS.get(module, "").split():
                yield ast.unparse(node)
            case ast.Attribute(_, name) if name in METHODS:
                yield ast.unparse(node)
            case ast.Call(ast.Attribute(_, "rename" | "replace"), [_], []):  # Only a path's take one argument.
                yield ast.unparse(node)


@pytest.mark.parametrize("line", ["import fcntl", "os.fsync(fd)", "path.unlink()", "old.replace(new)", "f = os.open"])
def test_source_scan_recognises_a_direct_platform_specific_call(line):
    assert list(direct_calls(line))


@pytest.mark.slow
@pytest.mark.checkout
def test_only_the_native_package_opens_locks_syncs_renames_or_deletes_files():
    paths = [path for path in LIBRARY.rglob("*.py") if NATIVE not in path.parents]
    found = [f"{path.name}: {call}" for path in paths for call in direct_calls(path.read_text("utf-8"))]
    assert (len(paths) > 300, found) == (True, [])


def test_posix_and_windows_modules_have_the_same_names_and_parameters():
    def public(system):
        body = ast.parse((NATIVE / f"{system}.py").read_text("utf-8")).body
        functions = {node.name: ast.unparse(node.args) for node in body if isinstance(node, ast.FunctionDef)}
        constants = {node.target.id: "" for node in body if isinstance(node, ast.AnnAssign)}
        return {name: parameters for name, parameters in (functions | constants).items() if not name.startswith("_")}

    assert public("windows") == public("posix")
    assert "rename" in public("posix")


@pytest.mark.slow
def test_traces_and_recordings_do_not_import_the_native_package():
    program = "import sys, rafttest.record, rafttest.cli.replay; sys.exit('pyraft.util.native' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0
