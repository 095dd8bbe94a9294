"""The simulator replaces exactly the functions that the manual lists."""

import re
from types import ModuleType
from unittest.mock import Mock

import pytest
from code_blocks import ROOT

from rafttest.loop_sim.stdlib import replace_stdlib

PAGE = ROOT / "docs/contributing/simulators.md"
NOT_EVERYWHERE = {"fcntl.fcntl", "os.fdatasync", "os.fork", "os.pwritev", "os.sync", "anyio.to_thread.run_sync"}


def test_docs_list_exactly_the_standard_library_functions_that_the_simulator_patches(monkeypatch):
    pytest.importorskip("grpc.aio")  # Its functions are replaced only if it is loaded.
    for name in ("random.seed", "sys.set_asyncgen_hooks", "rafttest.loop_sim.clocks._read_time_zone"):
        monkeypatch.setattr(name, Mock())
    patches, simulation = Mock(), Mock()
    simulation.options.seconds = 1
    replace_stdlib(patches, simulation)

    calls = [call.args[:2] for call in patches.substitute.call_args_list]
    replaced = {f"{owner.__name__}.{name}" for owner, name in calls if not is_own(owner)}
    replaced |= {f"asyncio.{call.args[0].__name__}" for call in patches.replace.call_args_list}
    table = PAGE.read_text("utf-8").partition("| Why | What is replaced |")[2].partition("\n\n")[0]
    listed = set(re.findall("`(.+?)`", table))
    assert replaced - NOT_EVERYWHERE == listed - NOT_EVERYWHERE


def is_own(owner):
    return isinstance(owner, ModuleType) and owner.__name__.startswith("pyraft.")
