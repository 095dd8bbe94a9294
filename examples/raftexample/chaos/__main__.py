"""`python -m examples.raftexample.chaos`."""

from __future__ import annotations

import sys

from pyraft.util.command import run_command

from .run import main

if __name__ == "__main__":
    sys.exit(run_command("raftexample", main))
