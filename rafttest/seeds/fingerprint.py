"""A hash of the user's code, which ties stored results to the code that earned them."""

from __future__ import annotations

import ast
import hashlib
import inspect
import sys
import sysconfig
import warnings
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from pathlib import Path
from typing import Final

from pyraft import __version__

_OURS: Final = ("pyraft", "raftpb", "rafttest", "__main__", "__mp_main__")
_INSTALLED: Final = frozenset({"site-packages", "dist-packages"})


def fingerprint(target: str) -> str:
    """Return a hash of pyraft's version, and of the names and files of the modules that `module:name` may use.

    These are all imported modules but pyraft and the standard library, so the target must be loaded. A function may
    import more during a run, in another process, so the `import` statements in the user's files are followed too.
    Those of installed libraries are not, since parsing them would take many seconds.
    """
    package = target.partition(":")[0].partition(".")[0]
    stdlib = sysconfig.get_path("stdlib")
    hashes: dict[str, str] = {}
    # `getattr` would run the code of lazy modules.
    left = [(name, inspect.getattr_static(module, "__spec__", None)) for name, module in list(sys.modules.items())]
    while left:
        name, spec = left.pop()
        top = name.partition(".")[0]
        if name in hashes or top in _OURS or not isinstance(spec, ModuleSpec) or not spec.has_location:
            continue
        path = Path(spec.origin or "")
        is_installed = not _INSTALLED.isdisjoint(path.parts)
        if path.is_relative_to(stdlib) and not is_installed:
            continue
        content = _read(spec)
        hashes[name] = hashlib.blake2b(content).hexdigest()
        if path.suffix == ".py" and (top == package or not is_installed):
            parent = name if path.stem == "__init__" else name.rpartition(".")[0]
            left += [found for imported in _imports(content, parent) for found in _find(imported)]
    return hashlib.blake2b(repr((__version__, sorted(hashes.items()))).encode(), digest_size=8).hexdigest()


def _read(spec: ModuleSpec) -> bytes:
    """Return the content of a module's file, which may be in a zip archive, or nothing if it cannot be read."""
    try:
        return bytes(spec.loader.get_data(spec.origin))  # type: ignore[union-attr]
    except (AttributeError, OSError):
        return b""


def _imports(source: bytes, package: str) -> Iterator[str]:
    """Yield the absolute names that the statements in `source` import. Some may be attributes and not modules."""
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse(source)
    except (SyntaxError, ValueError):
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):  # a relative import outside of a package
                module = resolve_name("." * node.level + (node.module or ""), package)
                yield from (f"{module}.{alias.name}" for alias in node.names)


def _find(name: str) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield each package on the way to the module `name`, and that module, as far as they exist. Import nothing."""
    found, *parts = name.split(".")
    try:
        spec = find_spec(found)
    except (ImportError, ValueError):
        return
    while spec is not None:
        yield found, spec
        if not parts:
            return
        part = parts.pop(0)
        found, spec = f"{found}.{part}", PathFinder.find_spec(part, list(spec.submodule_search_locations or ()))
