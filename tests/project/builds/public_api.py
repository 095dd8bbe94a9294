"""The public classes and functions, found as docs/api/index.md defines them, and the modules that setup.py compiles."""

import inspect
import re
import runpy
import warnings
from functools import cache
from importlib import import_module
from pathlib import Path

import pyraft

ROOT = Path(__file__).parents[3]
LIBRARY = Path(pyraft.__file__).parents[1]


@cache
def compiled_modules():
    """The core's modules are found where the library is, since an installed build is tested without the source."""
    setup = runpy.run_path(str(ROOT / "setup.py"))
    paths = [*setup["core_modules"](LIBRARY), *setup["HOST_MODULES"]]
    return frozenset(path.removesuffix(".py").replace("/", ".") for path in paths)


def _public_modules():
    first_columns = re.findall(r"^\| (\[?`.*?) \|", (ROOT / "docs/api/index.md").read_text(), re.MULTILINE)
    yield from re.findall(r"`([\w.]+)`", " ".join(first_columns))
    for path in sorted((ROOT / "examples").rglob("__init__.py")):
        if "__all__" in path.read_text():
            yield ".".join(path.parent.relative_to(ROOT).parts)


@cache
def public_things():
    """Return each public class and function by its import path."""
    found = {}
    for path in _public_modules():
        try:
            module = import_module(path)
        except ModuleNotFoundError as error:
            if error.name != "rocksdict":  # it has no wheel for the newest Python
                raise
            continue
        own = [name for name, thing in vars(module).items() if getattr(thing, "__module__", "") == path]
        for name in getattr(module, "__all__", [name for name in own if not name.startswith("_")]):
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
                thing = getattr(module, name)
            if inspect.isclass(thing) or inspect.isroutine(thing):
                found[f"{path}.{name}"] = thing
    return found
