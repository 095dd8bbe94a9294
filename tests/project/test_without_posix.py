"""As on Windows, as far as Linux can show it: without the modules and functions that only POSIX has."""

import subprocess
import sys
from pathlib import Path

import pytest

TRACE = min((Path(__file__).parents[1] / "traces" / "interaction").glob("*.txt"))
WITHOUT = """
import os, runpy, sys
sys.modules.update(fcntl=None, resource=None, pwd=None, grp=None, termios=None)
del os.fchown, os.fork, os.getuid, os.O_CLOEXEC, os.pread, os.pwrite, os.statvfs
"""


def run(program, *arguments, cwd=None):
    command = [sys.executable, "-c", WITHOUT + program, *map(str, arguments)]
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)


def command(module, *arguments, cwd=None):
    return run(f"runpy.run_module({module!r}, run_name='__main__')", *arguments, cwd=cwd)


@pytest.mark.slow
def test_the_core_is_imported():
    assert run("import pyraft, pyraft.aio, raftpb.pb, rafttest, rafttest.record").stderr == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    "words", [["--help"], ["replay", TRACE], ["view", TRACE], ["sim", "--help"]], ids=lambda w: w[0]
)
def test_the_test_kit_runs(words, tmp_path):
    done = command("rafttest", *words, cwd=tmp_path)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_the_host_says_what_it_needs():
    assert "pyraft.host needs a POSIX system" in run("import pyraft.host").stderr.splitlines()[-1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "pyraft show data",
        "rafttest sim-host",
        "rafttest view --host-seed 1",
        "rafttest storage a:b",
        "pyraft.examples.raftexample serve",
        "pyraft.examples.shardkv local",
    ],
)
def test_a_command_says_so_in_one_line(words, tmp_path):
    done = command(*words.split(), cwd=tmp_path)
    (line,) = done.stderr.splitlines()
    assert (done.returncode, "needs a POSIX system" in line) == (2, True)
