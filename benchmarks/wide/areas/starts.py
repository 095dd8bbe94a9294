"""Imports, and the start of each command, beside a Python that only imports asyncio."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.resources import files
from typing import Final

from benchmarks.builds import ROOT
from benchmarks.wide.use import BARE_START, Use, process

_MODULES: Final = ("raftpb", "pyraft", "pyraft.aio", "pyraft.io", "pyraft.host", "pyraft.service", "rafttest")
_COMMANDS: Final = {
    "pyraft": ("pyraft",),
    "pyraft status --help": ("pyraft", "status", "--help"),
    "raftexample ctl --help": ("pyraft.examples.raftexample", "ctl", "--help"),
    "rafttest --help": ("rafttest", "--help"),
    "rafttest sim-loop --help": ("rafttest", "sim-loop", "--help"),
    "rafttest replay of one trace": ("rafttest", "replay", files("rafttest.trace") / "election.txt"),
    "rafttest view of one trace": ("rafttest", "view", files("rafttest.trace") / "election.txt"),
    "rafttest replay tests/traces": ("rafttest", "replay", ROOT / "tests" / "traces"),
}


def uses() -> Iterator[Use]:
    """Yield the imports, and then the commands."""
    for module in _MODULES:
        yield Use(f"import {module}", "start", 1, process("-c", f"import {module}"), BARE_START, grows=False)
    for name, words in _COMMANDS.items():
        yield Use(name, "start", 1, process("-m", *words), BARE_START, grows=False)
