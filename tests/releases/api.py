"""Check that programs written against a release still find their API: `python tests/releases/api.py`.

Each release is taken from git history. Its API is what its packages export, what its manual imports, the modules that
its page `INDEX` lists, and its commands with their flags. If it has no such page, every import path that its manual
names counts. griffe compares the signatures. A deprecated alias counts if it is there when the code runs. The only
breaks allowed are those in the first column of a table in docs/upgrading.md, below the heading `EXCUSING`;
after the first release, only changed defaults.
"""

from __future__ import annotations

import argparse
import importlib
import json
import re
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path

import griffe

ROOT = Path(__file__).parents[2]
RELEASES = ("ae89cbd", "1069777", "bcd9ed3")
LIBRARY = ("raftpb", "pyraft", "rafttest")
PACKAGES = (*LIBRARY, "examples")
EXCUSING = "Calls that changed"
INDEX = "docs/api/index.md"

_PATH = rf"(?:{'|'.join(PACKAGES)})(?:\.[A-Za-z_]\w*)*"
_IMPORT = re.compile(rf"from ({_PATH}) import (\([^)]*\)|[\w, ]+)")
_NAMED = re.compile(rf"(?:`|^::: |^import )({_PATH})(?=[`(\s])", re.MULTILINE)
_WHOLE = re.compile(rf"^\s*import ({_PATH})", re.MULTILINE)
_COMMAND = re.compile(rf"-m ({_PATH})((?: \[?[a-z][a-z-]*\b(?![/.]))?)")


def export(commit: str, to: Path) -> Path:
    """Write the packages and the manual of a commit into a folder."""
    command = ["git", "archive", commit, *PACKAGES, "README.md", "docs"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        raise LookupError(
            f"release {commit} is not in this checkout's history; a shallow clone needs `git fetch --unshallow`"
        )
    subprocess.run(["tar", "-x"], cwd=to, input=done.stdout, check=True)
    return to


def manual(tree: Path) -> str:
    return "\n".join(path.read_text() for path in [tree / "README.md", *sorted((tree / "docs").rglob("*.md"))])


def load(tree: Path) -> griffe.ModulesCollection:
    loader = griffe.GriffeLoader(search_paths=[tree], allow_inspection=False, store_source=False)
    for package in PACKAGES:
        loader.load(package, try_relative_path=False)
    loader.resolve_aliases(implicit=True, external=False)
    return loader.modules_collection


def find(modules: griffe.ModulesCollection, path: str) -> griffe.Object | None:
    try:
        found = modules[path]
        return found.final_target if found.is_alias else found
    except (KeyError, griffe.AliasResolutionError):
        return None


def _modules_in(module: griffe.Module) -> Iterator[griffe.Module]:
    yield module
    for member in module.members.values():
        if not member.is_alias and member.is_module:
            yield from _modules_in(member)


def promised(tree: Path) -> set[str]:
    """The import paths that the manual of a release makes public."""
    text = manual(tree)
    index = (tree / INDEX).read_text() if (tree / INDEX).exists() else ""
    if listed := re.findall(r"^\| (\[?`.*?) \|", index, re.MULTILINE):
        named = [*_NAMED.findall(" ".join(listed)), *_WHOLE.findall(text)]
    else:
        named = _NAMED.findall(text)
    return {re.sub(r"^pyraft\.(?=examples\b)", "", path) for path in (*named, *imported(text))}


def public_modules(modules: griffe.ModulesCollection, named: set[str]) -> set[str]:
    """The packages that export something, and the modules among `named`."""
    every = [module for package in PACKAGES for module in _modules_in(modules[package])]
    return {one.path for one in every if (one.is_init_module and one.exports) or one.path in named}


def imported(text: str) -> set[str]:
    """The import paths of `from a import b` in a manual."""
    found = set()
    for module, names in _IMPORT.findall(text):
        found |= {f"{module}.{name.split()[0]}" for name in names.strip("()").split(",") if name.strip()}
    return found


def public_paths(modules: griffe.ModulesCollection, named: set[str]) -> list[str]:
    """The import path of every class, function and value that a release has promised."""
    paths = set(named)
    for path in public_modules(modules, named):
        module = modules[path]
        own = [name for name, member in module.members.items() if not member.is_alias and not name.startswith("_")]
        paths |= {f"{path}.{name}" for name in module.exports or own}
    found = {path: find(modules, path) for path in paths}
    return sorted(path for path, one in found.items() if one is not None and not one.is_module)


def at_runtime(path: str) -> object | None:
    """What an import path gives when today's code runs, deprecated or not."""
    parts = path.split(".")
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        found: object = importlib.import_module(parts[0])
        for count, part in enumerate(parts[1:], 2):
            try:
                found = (
                    getattr(found, part) if hasattr(found, part) else importlib.import_module(".".join(parts[:count]))
                )
            except ImportError:
                return None
    return found


def _alone(one: griffe.Object) -> griffe.Module:
    """A module that has nothing but `one`, so that griffe compares two objects wherever they are defined."""
    module = griffe.Module("api")
    module.members["it"] = one
    one.public = True
    return module


def _place(breakage: griffe.Breakage, path: str, tops: tuple[griffe.Object, griffe.Object]) -> str:
    """The import path of what is broken, below `path`."""
    if any(breakage.obj is top for top in tops):
        return path
    return f"{path}.{breakage.obj.name}"


def _is_exported(modules: griffe.ModulesCollection, path: str) -> bool:
    module, _, name = path.rpartition(".")
    return name in (getattr(find(modules, module), "exports", None) or ())


def api_breaks(
    old: griffe.ModulesCollection, new: griffe.ModulesCollection, named: set[str]
) -> Iterator[tuple[str, str]]:
    """What is broken, as its import path and the kind of break."""
    for path in public_paths(old, named):
        before, now = find(old, path), find(new, path)
        if _is_exported(old, path) and not _is_exported(new, path):
            yield path, "not in __all__ any more"
        if now is None:
            alias = at_runtime(path)
            if alias is None:
                yield path, "removed"
                continue
            now = find(new, f"{getattr(alias, '__module__', '')}.{getattr(alias, '__qualname__', '')}")
        if now is None:  # a plain value
            continue
        for breakage in griffe.find_breaking_changes(_alone(before), _alone(now)):
            place, kind = _place(breakage, path, (before, now)), breakage.kind
            if kind is griffe.BreakageKind.OBJECT_REMOVED and at_runtime(place) is not None:  # an alias
                continue
            parameter = next((one.name for one in (breakage.old_value, breakage.new_value) if _is_parameter(one)), "")
            if not _is_converted(breakage, parameter, place, find(old, place)):
                yield place.removesuffix(".__init__") + (f"({parameter})" if parameter else ""), kind.value.lower()


def _is_converted(breakage: griffe.Breakage, parameter: str, place: str, before: griffe.Object | None) -> bool:
    """True if a constructor takes an old argument, or needs no new one because each old call has such an argument."""
    deprecated = getattr(at_runtime(place), "deprecated_arguments", ())
    if deprecated and breakage.kind is griffe.BreakageKind.PARAMETER_ADDED_REQUIRED:
        return any(one.required and one.name in deprecated for one in before.parameters)
    return parameter in deprecated


def _is_parameter(value: object) -> bool:
    return isinstance(value, griffe.Parameter)


def _flags(tree: Path, commands: dict[str, list[str]]) -> dict[str, list[str]]:
    script = Path(__file__).with_name("flags.py")
    said = subprocess.check_output([sys.executable, "-B", script], cwd=tree, input=json.dumps(commands), text=True)
    return json.loads(said)


def command_breaks(old: Path, new: Path) -> Iterator[tuple[str, str]]:
    """The commands, flags and choices that are gone."""
    mains = [path for package in PACKAGES for path in (old / package).rglob("__main__.py")]
    text = "\n".join([manual(old), *(path.read_text() for path in mains)])
    named = {module + word.replace("[", "") for module, word in _COMMAND.findall(text)}
    named |= {".".join(path.parent.relative_to(old).parts) for path in mains}
    before = _flags(old, {command: [] for command in sorted(named)})
    now = _flags(new, before)
    for command, flags in before.items():
        if command not in now:
            yield command, "command removed"
        else:
            yield from ((f"{command} {flag}", "flag removed") for flag in flags if flag not in now[command])


def excused(tree: Path) -> set[str]:
    """What docs/upgrading.md lists as changed."""
    found = set()
    for section in re.split(r"^#+ ", (tree / "docs/upgrading.md").read_text(), flags=re.MULTILINE):
        if section.startswith(EXCUSING):
            for cell in re.findall(r"^\|([^|]*)\|", section, re.MULTILINE):
                found |= set(re.findall(r"`([^`]+)`", cell))
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tree", type=Path, default=ROOT, help="the code to check; default: this checkout")
    tree = parser.parse_args().tree.resolve()
    sys.path.insert(0, str(tree))
    new, entries, failed = load(tree), excused(tree), False
    for release in RELEASES:
        with tempfile.TemporaryDirectory() as folder:
            try:
                old = export(release, Path(folder))
            except LookupError as error:
                sys.exit(str(error))
            found = {*api_breaks(load(old), new, promised(old)), *command_breaks(old, tree)}
        # Where the first two releases differ the second holds, so of a later one only a default can be excused.
        excusable = {one for one in found if release == RELEASES[0] or one[1] == "parameter default was changed"}
        breaks = sorted(found - {one for one in excusable if one[0] in entries})
        for place, kind in breaks:
            print(f"{release}: {place}: {kind}")
        print(f"{release}: {len(breaks)} breaks; {len(found) - len(breaks)} more are in docs/upgrading.md", flush=True)
        failed = failed or bool(breaks)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
