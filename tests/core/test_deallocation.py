"""Freeing deeply nested values in the compiled build, and the build's patches to the generated C.

CPython's debug allocator detects memory corruption at once, but must be enabled before the interpreter starts.
"""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import pytest
from setuptools import Extension

PASSES = Path(__file__).resolve().parents[2] / "c_passes.py"

NESTED = {
    "a message of nested responses, as its maker frees it": """
m = Message(MessageType.MsgHeartbeat, 1, 1, 1)
for _ in range(500):
    outer = Message(MessageType.MsgHeartbeat, 1, 1, 1)
    outer.responses = [m]
    m = outer
""",
    "a message of nested responses, as a peer may send it": """
data = b"\\x10\\x01"
for _ in range(95):
    length = len(data)
    data = b"\\x72" + bytes([length & 127 | 128, length >> 7] if length > 127 else [length]) + data
m = decode_message(data)
assert m.responses[0].responses
""",
    "an entry at the end of somebody's long chain": """
m = ()
for _ in range(300):
    m = (m, Entry(EntryType.EntryNormal, 1, 1, b"x"), Snapshot(), HardState(1, 1, 1), ConfState((1, 2)))
""",
}


@pytest.mark.parametrize("made", NESTED.values(), ids=list(NESTED))
def test_freeing_deeply_nested_messages_does_not_corrupt_memory(made: str) -> None:
    script = "from raftpb import *\nfrom raftpb import decode_message\nimport gc\n"
    lines = "".join([f"    {line}\n" for line in made.strip().splitlines()])
    script += f"for _ in range(20):\n{lines}    del m\ngc.collect()\n"
    done = subprocess.run(
        [sys.executable, "-c", script],
        env={**os.environ, "PYTHONMALLOC": "debug"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")


def prepare(source: Path, function: str = "take_out_trashcan") -> str:
    """What a function of c_passes.py makes of a file that mypyc wrote."""
    spec = importlib.util.spec_from_file_location("c_passes", PASSES)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    getattr(module, function)(Extension("group", [str(source)]))
    return source.read_text(encoding="utf-8")


@pytest.mark.checkout
def test_the_build_strips_trashcan_macros_from_generated_c_idempotently(tmp_path: Path) -> None:
    source = tmp_path / "group.c"
    source.write_text("a_dealloc(self)\nCPy_TRASHCAN_BEGIN(self, a_dealloc)\nclear(self);\nCPy_TRASHCAN_END(self)\n")
    made = prepare(source)
    assert "TRASHCAN" not in made
    assert made.count("do {") == made.count("} while (0);") == 1
    assert prepare(source) == made


@pytest.mark.checkout
def test_the_build_fails_if_generated_c_deallocators_lack_the_expected_trashcan_macro(tmp_path: Path) -> None:
    source = tmp_path / "group.c"
    source.write_text("a_dealloc(self)\nSOME_OTHER_CAN(self)\n")
    with pytest.raises(SystemExit, match="take_out_trashcan"):
        prepare(source)


SETTERS = """
    {"term", (getter)Node_get_term, (setter)Node_set_term, NULL, NULL},
    {"size", (getter)Node_get_size, (setter)Node_set_size, NULL, NULL},
Node_set_term(NodeObject *self, PyObject *value, void *closure)
{
    if (value == NULL) {
Node_set_size(NodeObject *self, PyObject *value, void *closure)
{
    char retval = 2;
"""
"""The setters of an attribute, which mypyc guards against deletion, and of a property, which it does not."""


@pytest.mark.checkout
def test_the_build_adds_one_guard_against_del_to_a_generated_property_setter(tmp_path: Path) -> None:
    source = tmp_path / "group.c"
    source.write_text(SETTERS)
    made = prepare(source, "refuse_deletions")
    assert [part.count("has no deleter") for part in made.split("Node_set_size(")] == [0, 1]
    assert prepare(source, "refuse_deletions") == made


@pytest.mark.checkout
@pytest.mark.parametrize(("old", "new"), [("char retval", "int result"), ("*value", "*given")], ids=["body", "head"])
def test_the_build_fails_if_a_generated_c_property_setter_has_an_unexpected_form(
    tmp_path: Path, old: str, new: str
) -> None:
    source = tmp_path / "group.c"
    source.write_text(SETTERS.replace(old, new))
    with pytest.raises(SystemExit, match=r"refuse_deletions.*Node_set_size"):
        prepare(source, "refuse_deletions")
