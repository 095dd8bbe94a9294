"""The program of `make demo`. `.ci/run` lets it run to its end."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

# A shell's background job inherits a SIGINT that is ignored.
DEMO = """
import runpy, signal
signal.signal(signal.SIGINT, signal.default_int_handler)
runpy.run_module("examples.raftexample.demo", run_name="__main__")
"""


@pytest.mark.long
@pytest.mark.posix
def test_at_ctrl_c_the_demo_removes_its_directory_and_dies_of_the_signal_without_a_traceback(tmp_path):
    with subprocess.Popen(
        [sys.executable, "-u", "-c", DEMO],
        cwd=Path(__file__).parents[3],
        env=os.environ | {"TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as demo:
        assert any(line.startswith("  ok") for line in demo.stdout)
        assert list(tmp_path.glob("raftexample-demo-*"))
        os.killpg(demo.pid, signal.SIGINT)
        _, errors = demo.communicate(timeout=60)
    assert (demo.returncode, errors.split()) == (-signal.SIGINT, ["KeyboardInterrupt"])
    assert not list(tmp_path.glob("raftexample-demo-*"))
