"""Writes the commands that repeat a run, so that they can be pasted into this system's shells."""

from __future__ import annotations

import sys
from pathlib import Path

from pyraft.command import shell_word


def importing_from(directory: Path, command: str) -> str:
    """Return the `python -m` line `command`, with what it needs to find the modules in `directory`.

    cmd and PowerShell have no common way to set a variable, so on Windows the text names the directory to run it in.
    """
    if sys.platform == "win32":
        return f"in {directory}, run: {command}"
    return f"PYTHONPATH={shell_word(str(directory))} {command}"
