"""Build the checkout's wheel and install it, without a package registry."""

import os
import shutil
import subprocess
import sys
from importlib.metadata import distribution, distributions, requires
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]
UNSET = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE")  # forty processes would each compile the package


def copy_source(target):
    for name in ("pyraft", "raftpb", "rafttest", "examples"):
        shutil.copytree(ROOT / name, target / name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
    for name in ("setup.py", "c_passes.py", "pyproject.toml", "MANIFEST.in", "README.md", "LICENSE"):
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


def install_with_web_servers(tmp_path_factory, monkeypatch):
    """Return a new folder whose env has the package, FastAPI and Flask with their servers; clean the environment."""
    for name in [name for name in os.environ if name.startswith("PYRAFT_") or name in UNSET]:
        monkeypatch.delenv(name)
    source, folder = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("shop")
    install(build_wheel(copy_source(source), "--wheel", PYRAFT_COMPILE="0"), folder)
    link_requirements(folder, "service", "fastapi", "uvicorn", "flask", "gunicorn")
    monkeypatch.setenv("HOME", str(folder))
    monkeypatch.setenv("no_proxy", "*")
    return folder


def _copy_distribution(name, packages):
    for file in distribution(name).files:
        if ".." not in file.parts and "__pycache__" not in file.parts:
            (packages / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(str(file.locate()), packages / file)


def link_requirements(folder, extra, *names):
    """Give `folder`/env what an `extra` requires, and the distributions `names` with their commands, from this one."""
    (packages,) = (folder / "env" / "lib").glob("python*/site-packages")
    (installed,) = distributions(name="pyraft-core", path=[str(packages)])
    wanted = [*_required(installed, extra), *names]
    for name in wanted:  # it grows
        found = distribution(name)
        wanted += [one for one in _required(found) if one not in wanted]
        for top in {file.parts[0] for file in found.files} - {"..", "__pycache__"}:
            if not (packages / top).exists():
                (packages / top).symlink_to(found.locate_file(top))
    for name in names:
        for script in distribution(name).entry_points.select(group="console_scripts"):
            path = folder / "env" / "bin" / script.name
            code = f"import sys\nfrom {script.module} import {script.attr}\nsys.exit({script.attr}())\n"
            path.write_text(f"#!{folder}/env/bin/python\n{code}")
            path.chmod(0o755)


def _required(found, extra=""):
    requirements = map(Requirement, found.requires or ())
    return [one.name for one in requirements if one.marker is None or one.marker.evaluate({"extra": extra})]
