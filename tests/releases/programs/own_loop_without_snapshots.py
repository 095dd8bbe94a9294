"""Runs from 0.5 on: `python -m examples.own_loop` with the same flags, but the node keeps its whole log."""

import runpy

from pyraft.io import SqliteStorage

SqliteStorage.needs_snapshot = lambda *_, **__: False
runpy.run_module("examples.own_loop", run_name="__main__")
