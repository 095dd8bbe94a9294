"""The Makefile and the scripts in `.ci`, with stand-ins for the programs that install packages."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

pytestmark = [pytest.mark.checkout, pytest.mark.posix]


def run(folder, *command, **stand_ins):
    """Run a command in `folder`. Each keyword names a program, and gives the shell script that stands in for it."""
    for name, script in stand_ins.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_install_script_enables_system_certificates_for_uv_by_variables_not_by_a_flag(tmp_path):
    done = run(tmp_path, ROOT / ".ci/install", "python", "six", uv='echo "$UV_NATIVE_TLS $UV_SYSTEM_CERTS $*"')
    assert done.stdout == "true true pip install --quiet --python python six\n"


def test_ci_python_wrapper_runs_no_command_if_the_requested_python_version_cannot_be_installed(tmp_path):
    done = run(tmp_path, ROOT / ".ci/python", "3.14", "echo", "it ran", micromamba="exit 1")
    assert (done.returncode, done.stdout) == (77, "")


def test_extended_ci_step_fails_and_prints_the_commit_if_its_python_cannot_be_installed(tmp_path):
    done = run(tmp_path, ROOT / ".ci/extended", "python-3.12", micromamba="exit 1", make="", git="echo abc")
    assert done.returncode != 0
    assert "python-3.12 failed at commit abc" in done.stdout


@pytest.mark.parametrize(
    ("summary", "passes"),
    [("1 passed", True), ("1 passed, 2 warnings", True), ("1 skipped", False), ("1 passed, 1 skipped", False)],
)
def test_a_skipped_test_is_no_pass_for_the_lowest_versions(tmp_path, summary, passes):
    script = """scratch=.; eval "$(sed -n '/^one_test()/,/^}/p' "$0")"; one_test"""
    done = run(tmp_path, "bash", "-c", script, ROOT / ".ci/lowest", python=f"echo {summary} in 0.1s")
    assert (done.returncode == 0, done.stdout) == (passes, f"{summary} in 0.1s\n")


def test_the_lowest_versions_are_tried_for_each_extra_of_users():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    script = (ROOT / ".ci/lowest").read_text(encoding="utf-8")
    extras = set(project["optional-dependencies"]) - {"dev"}
    assert set(re.search(r"for extra in (.*); do", script)[1].split()) == extras
    assert set(re.findall(r"^    (\w+)\)", script, re.MULTILINE)) == extras


def test_an_unknown_extended_step_is_refused_before_any_step_runs(tmp_path):
    done = run(tmp_path, ROOT / ".ci/extended", "interop", "intrerop", make="echo it ran")
    assert (done.returncode, done.stdout) == (2, "")
    assert "intrerop" in done.stderr


@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
@pytest.mark.parametrize("target", ["demo", "test", "clean"])
def test_make_has_its_own_environment_and_leaves_those_of_the_user_alone(tmp_path, target):
    own = [tmp_path / name / "pyvenv.cfg" for name in (".venv", "venv", "env")]
    for path in (*own, tmp_path / "build/venv/stale", tmp_path / ".ci/install"):
        path.parent.mkdir(parents=True)
        path.write_text("#!/bin/sh\nexit 1\n")
        path.chmod(0o755)
    for name in ("requirements.txt", "requirements-dev.txt", "pyproject.toml"):
        (tmp_path / name).touch()
    python = f'[ "$2" != venv ] || set -- "$@" --without-pip; exec "{sys.executable}" "$@"'
    run(tmp_path, "make", "--file", ROOT / "Makefile", target, python3=python)
    assert [path.read_text() for path in own] == ["#!/bin/sh\nexit 1\n"] * 3
    assert not (tmp_path / "build/venv/stale").exists()
    assert (tmp_path / "build/venv/pyvenv.cfg").exists() == (target != "clean")


def test_scripts_use_the_environment_that_make_builds():
    (venv,) = re.findall(r"^VENV := (.*)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    scripts = "".join(path.read_text() for path in (ROOT / ".ci").iterdir() if path.is_file())
    assert set(re.findall(r"(?:\w+/|\.)venv(?=/)", scripts)) == {venv}
