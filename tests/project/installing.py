"""Build the checkout's wheel and install it, without a package registry."""

import os
import shutil
import subprocess
import sys
from importlib.metadata import distribution, requires
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]


def copy_source(target):
    for name in ("pyraft", "raftpb", "rafttest", "examples"):
        shutil.copytree(ROOT / name, target / name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
    for name in ("setup.py", "pyproject.toml", "MANIFEST.in", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, target)
    return target


def build_wheel(source, *flags, **environment):
    """Without the flag --wheel, it is built from the source distribution."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYRAFT_")}
    command = [sys.executable, "-m", "build", "--no-isolation", *flags, "--outdir", "dist", "."]
    done = subprocess.run(command, cwd=source, env=inherited | environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(done.stdout[-2000:] + done.stderr[-2000:])
    (wheel,) = (source / "dist").glob("*.whl")
    return wheel


def install(wheel, folder):
    """Make `folder`/env, with the wheel and what it requires, and nothing else; return its site-packages."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", "env"], cwd=folder, check=True)
    pip = [sys.executable, "-m", "pip", "--python", "env/bin/python", "install", "--quiet", "--no-index", "--no-deps"]
    subprocess.run([*pip, "--no-compile", "--disable-pip-version-check", wheel], cwd=folder, check=True)
    (packages,) = (folder / "env" / "lib").glob("python*/site-packages")
    for requirement in map(Requirement, requires("pyraft-core")):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            _copy_distribution(requirement.name, packages)
    return packages


def _copy_distribution(name, packages):
    for file in distribution(name).files:
        if ".." not in file.parts and "__pycache__" not in file.parts:
            (packages / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(str(file.locate()), packages / file)
