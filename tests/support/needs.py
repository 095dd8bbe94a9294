"""The mark of tests that record what a process does to files."""

import platform
import shutil
import sys

import pytest

_HAS_64_BIT_GLIBC = sys.platform == "linux" and sys.maxsize >= 2**32 and platform.libc_ver()[0] == "glibc"

needs_recorder = pytest.mark.skipif(
    shutil.which("cc") is None or not _HAS_64_BIT_GLIBC, reason="needs 64-bit Linux with glibc, and a C compiler"
)
