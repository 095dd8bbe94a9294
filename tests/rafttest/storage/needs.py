"""The mark of tests that record what a process does to files."""

import shutil
import sys

import pytest

needs_recorder = pytest.mark.skipif(
    shutil.which("cc") is None or not sys.platform.startswith("linux"), reason="needs Linux and a C compiler"
)
