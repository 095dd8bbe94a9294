"""A Dask worker runs the code that the command has, or the command refuses and stores nothing."""

import base64
import hashlib
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import rafttest

distributed = pytest.importorskip("distributed", reason="the package distributed is not installed")
pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("default")]  # the cluster's own

ROOT = Path(rafttest.__file__).parents[1]
MACHINE = """
from rafttest.host_sim.application import Ledger

class Mine(Ledger):
    def make_machine(self):
        {}
        return super().make_machine()
"""
PROGRAM = """
from rafttest.loop_sim import Program

class Mine(Program):
    def start(self, place):
        raise KeyError("{}")
    def make_call(self, random, number): ...
    async def call(self, node, call): ...
"""
REFUSAL = "error: a Dask worker has other code than this command"


def environment(*folders):
    return {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, [*folders, ROOT])), "PYTHONDONTWRITEBYTECODE": "1"}


@contextmanager
def cluster_with_a_worker_in(folder):
    """Yield the address of a cluster on loopback whose worker imports from `folder` first."""
    options = {"protocol": "tcp://", "host": "127.0.0.1", "dashboard_address": None}
    with distributed.LocalCluster(n_workers=0, processes=False, **options) as cluster:
        line = [sys.executable, "-m", "distributed.cli.dask_worker", cluster.scheduler_address, "--nthreads=1"]
        line += ["--no-nanny", "--no-dashboard", "--host=127.0.0.1", "--dashboard-address=127.0.0.1:0"]
        with subprocess.Popen(line, cwd=folder, env=environment(folder), stderr=subprocess.DEVNULL) as worker:
            try:
                yield cluster.scheduler_address
            finally:
                worker.kill()


def simulate(home, address, *arguments):
    """Return the exit code, the errors, and the number of new stored results."""
    results = home / "seeds.jsonl"
    results.unlink(missing_ok=True)
    line = [sys.executable, "-m", "rafttest", *arguments, "--seed=1", f"--dask={address}", f"--results={results}"]
    done = subprocess.run(line, cwd=home, env=environment(home), capture_output=True, text=True, check=False)
    return done.returncode, done.stderr, len(results.read_text().splitlines()) if results.exists() else 0


def assert_refused(outcome, module):
    code, errors, stored = outcome
    assert (code, stored) == (2, 0), errors
    assert REFUSAL in errors
    assert f": {module}\n" in errors
    assert "restart the workers" in errors


def test_worker_is_refused_for_as_long_as_a_module_differs_from_what_it_has_imported(tmp_path):
    machine = MACHINE.format("import named, importlib; importlib.import_module('unnamed')")
    texts = {"mine": machine, "named": "", "unnamed": ""}
    command = ("sim-host", "--machine=mine:Mine", "--until=1")
    with cluster_with_a_worker_in(tmp_path) as address:
        for name, text in texts.items():
            (tmp_path / f"{name}.py").write_text(text)
        assert simulate(tmp_path, address, *command) == (0, "", 1)
        for name, text in texts.items():
            (tmp_path / f"{name}.py").write_text(f"{text}\nLIMIT = 2\n")
            assert_refused(simulate(tmp_path, address, *command), name)
            (tmp_path / f"{name}.py").write_text(text)
        (tmp_path / "named.py").unlink()
        assert_refused(simulate(tmp_path, address, *command), "named")
        (tmp_path / "named.py").touch()
        (tmp_path / "unused.py").touch()
        assert simulate(tmp_path, address, *command) == (0, "", 1)


@pytest.mark.parametrize("text", [PROGRAM.format("an old mistake"), ""], ids=["violation", "exception"])
def test_failure_of_a_worker_with_another_copy_of_the_program_is_not_reported(tmp_path, text):
    (theirs := tmp_path / "theirs").mkdir()
    (theirs / "mine.py").write_text(text)
    (tmp_path / "mine.py").write_text(PROGRAM.format("a new mistake"))
    with cluster_with_a_worker_in(theirs) as address:
        assert_refused(simulate(tmp_path, address, "sim-loop", "mine:Mine"), "mine")


def test_module_that_was_imported_before_the_first_seed_and_edited_since_is_refused(tmp_path):
    (tmp_path / "mine.py").write_text(MACHINE.format("pass"))
    with cluster_with_a_worker_in(tmp_path) as address:
        with distributed.Client(address, set_as_default=False) as client:
            client.submit(exec, "import mine", {}).result()
        (tmp_path / "mine.py").write_text(MACHINE.format("raise KeyError"))
        assert_refused(simulate(tmp_path, address, "sim-host", "--machine=mine:Mine", "--until=1"), "mine")


@pytest.mark.posix
@pytest.mark.parametrize("event", ["another environment", "upgrade", "replacement by hand", "unreadable record"])
def test_hard_link_from_an_installers_cache_counts_as_a_change_only_if_it_replaces_the_module(tmp_path, event):
    def record(version):
        digest = base64.urlsafe_b64encode(hashlib.sha256(module.read_bytes()).digest()).rstrip(b"=").decode()
        (home / f"mine-{version}.dist-info").mkdir()
        (home / f"mine-{version}.dist-info" / "RECORD").write_text(f"mine/__init__.py,sha256={digest},1\n\n")

    home, old, new = tmp_path / "site-packages", tmp_path / "old.py", tmp_path / "new.py"
    module = home / "mine" / "__init__.py"
    module.parent.mkdir(parents=True)
    old.write_text(MACHINE.format("pass"))
    new.write_text(MACHINE.format("raise KeyError"))
    module.hardlink_to(old)
    record(1)
    command = ("sim-host", "--machine=mine:Mine", "--until=1")
    with cluster_with_a_worker_in(home) as address:
        with distributed.Client(address, set_as_default=False) as client:
            client.submit(exec, "import mine", {}).result()
        if event == "another environment":
            (tmp_path / "elsewhere.py").hardlink_to(old)
            os.utime(module.parent)  # as when the first import makes __pycache__
            assert simulate(home, address, *command) == (0, "", 1)
            return
        module.unlink()
        module.hardlink_to(new)
        if event == "upgrade":
            shutil.rmtree(home / "mine-1.dist-info")
            record(2)
        elif event == "unreadable record":
            (home / "other-1.dist-info" / "RECORD").mkdir(parents=True)
        assert_refused(simulate(home, address, *command), "mine")


@pytest.mark.checkout
def test_worker_with_another_pyraft_is_refused_by_a_simulator_without_a_class_of_the_user(tmp_path):
    theirs = tmp_path / "theirs"
    shutil.copytree(ROOT / "rafttest", theirs / "rafttest")
    (theirs / "rafttest/seeds/worker_code.py").unlink()
    with cluster_with_a_worker_in(theirs) as address:
        code, errors, stored = simulate(tmp_path, address, "sim")
    assert (code, stored) == (2, 0), errors
    assert "restart the workers" in errors

    shutil.copy(ROOT / "rafttest/seeds/worker_code.py", theirs / "rafttest/seeds")
    with (theirs / "rafttest/seeds/campaign.py").open("a") as file:
        file.write("LIMIT = 2\n")
    with cluster_with_a_worker_in(theirs) as address:
        code, errors, stored = simulate(tmp_path, address, "sim")
    assert (code, stored) == (2, 0), errors
    assert REFUSAL in errors
    assert "rafttest.seeds.campaign" in errors
