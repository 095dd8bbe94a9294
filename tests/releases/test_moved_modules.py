"""Modules of the host that have moved since a release keep their old import paths and logger names."""

import importlib
import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("driver", "replica.driver"),
        ("steps", "replica.steps"),
        ("rest", "runtime.rest"),
        ("nodes", "net.nodes"),
        ("workers", "base.workers"),
        ("log.opening", "runtime.opening"),
        ("snapshots.making", "replica.snapshots.making"),
    ],
)
def test_the_old_path_is_the_same_module(old, new):
    assert importlib.import_module(f"pyraft.host.{old}") is importlib.import_module(f"pyraft.host.{new}")


@pytest.mark.slow
def test_an_old_path_may_be_the_first_import():
    program = "import pyraft.host.driver as d; from pyraft.host.snapshots.making import Snapshots; print(d.logger.name)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "pyraft.host.driver\n"
