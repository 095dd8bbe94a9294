"""The programs in examples/other_libraries print what docs/other-libraries.md shows."""

import subprocess
import sys

import pytest
from code_blocks import ROOT, blocks_of

PROGRAMS = sorted(path.stem for path in (ROOT / "examples" / "other_libraries").glob("[a-z]*.py"))


@pytest.mark.long
@pytest.mark.parametrize("name", PROGRAMS)
def test_each_example_program_prints_its_documented_output(name):
    module = f"examples.other_libraries.{name}"
    output = subprocess.check_output([sys.executable, "-m", module], cwd=ROOT, text=True, timeout=120)
    shown = [step for block in blocks_of("docs/other-libraries.md", "console") for step in block.code.split("$ ")]
    assert f"python -m {module}\n{output}" in shown
