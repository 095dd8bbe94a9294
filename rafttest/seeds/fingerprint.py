"""Hashes of the simulated code, which tie results to the code that earned them."""

from __future__ import annotations

import ast
import hashlib
import inspect
import re
import sys
import sysconfig
import warnings
from collections.abc import Container, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, resolve_name
from itertools import accumulate
from pathlib import Path
from typing import Final

from pyraft import __version__

_OURS: Final = ("pyraft", "raftpb", "rafttest")
_SCRIPTS: Final = ("__main__", "__mp_main__")
_STDLIB: Final = sysconfig.get_path("stdlib")
_INSTALLED: Final = frozenset({"site-packages", "dist-packages"})
_OF_ONE_MACHINE: Final = re.compile(r"(site|user)customize$|_virtualenv$|_distutils_hack|__editable__|.*__mypyc$")
"""Hooks of an environment, and the shared library of a compiled build."""


class Code:
    """The modules that a simulator and the user's class `module:name`, if there is one, may use.

    These are all imported modules but the standard library, so the target must be loaded. A function may import more
    during a run, in another process, so the `import` statements in the user's files are followed too. Those of
    installed libraries are not, since parsing them would take many seconds.
    """

    def __init__(self, target: str = "") -> None:
        self._package = target.partition(":")[0].partition(".")[0]
        self._hashes: dict[str, str] = {}
        """The hashes of these modules, without pyraft's."""
        self._expected: dict[str, str | None] = {}
        self._named: set[str] = set()
        """What the user's `import` statements name, whether it exists or not."""
        left = list(imported_modules())
        while left:
            name, spec = left.pop()
            file = spec.origin or ""
            if name in self._hashes or not spec.has_location or _top(name) in _OURS + _SCRIPTS or _is_standard(file):
                continue
            self._hashes[name] = hash_of(spec, file)
            self._expected[name] = self._hashes[name] if portable_file(name, spec) else None
            if file.endswith(".py") and self._is_users(name, file):
                parent = name if Path(file).stem == "__init__" else name.rpartition(".")[0]
                for imported in _imports(_read(spec, file), parent):
                    self._named.update(accumulate(imported.split("."), "{}.{}".format))
                    left += _find(imported)

    def fingerprint(self) -> str:
        """Return a hash of pyraft's version, and of the names and files of the other modules."""
        return hashlib.blake2b(repr((__version__, sorted(self._hashes.items()))).encode(), digest_size=8).hexdigest()

    def expected_hash(self, name: str) -> str | None:
        """Return the hash that the module `name` must have in another process, or None if it does not matter.

        Any module of pyraft or of the user matters, because a run can import it through `importlib`.
        """
        if name not in self._expected:
            spec = dict(_find(name)).get(name)
            self._expected[name] = None
            if spec and (file := portable_file(name, spec)) and (_top(name) in _OURS or self._is_users(name, file)):
                self._expected[name] = hash_of(spec, file)
        return self._expected[name]

    def lacks(self, name: str) -> bool:
        """Return True if the user's code imports a module `name` that does not exist here."""
        return name in self._named and name not in sys.modules and name not in dict(_find(name))

    def _is_users(self, name: str, file: str) -> bool:
        return _top(name) == self._package or not is_installed(file)


def imported_modules(known: Container[str] = ()) -> Iterator[tuple[str, ModuleSpec]]:
    """Yield the name and the spec of each imported module that is not `known`."""
    for name, module in sys.modules.copy().items():
        # `getattr` would run the code of lazy modules.
        if name not in known and isinstance(spec := inspect.getattr_static(module, "__spec__", None), ModuleSpec):
            yield name, spec


def portable_file(name: str, spec: ModuleSpec) -> str | None:
    """Return the file of a module that is equal on all machines with the same code, or None if there is none.

    For a compiled module of pyraft, that is the source beside it. The binaries of libraries differ between platforms.
    """
    file = spec.origin or ""
    if not spec.has_location or _top(name) in _SCRIPTS or _OF_ONE_MACHINE.match(name) or _is_standard(file):
        return None
    if file.endswith(".py"):
        return file
    if _top(name) in _OURS:
        return str(Path(file).with_name(f"{_top(Path(file).name)}.py"))
    return None if is_installed(file) or name in sys.stdlib_module_names else file


def is_installed(file: str) -> bool:
    """Return True if `file` belongs to an installed distribution."""
    return site_packages_of(file) is not None


def site_packages_of(file: str) -> Path | None:
    """Return the folder into which `file` is installed, or None."""
    return next((folder for folder in Path(file).parents if folder.name in _INSTALLED), None)


def hash_of(spec: ModuleSpec, file: str) -> str:
    """Return the hash of a module's file."""
    return hashlib.blake2b(_read(spec, file), digest_size=8).hexdigest()


def _top(name: str) -> str:
    return name.partition(".")[0]


def _is_standard(file: str) -> bool:
    return Path(file).is_relative_to(_STDLIB) and not is_installed(file)


def _read(spec: ModuleSpec, file: str) -> bytes:
    """Return the content of a module's file, which may be in a zip archive, or nothing if it cannot be read."""
    try:
        return bytes(spec.loader.get_data(file))  # type: ignore[union-attr]
    except AttributeError:  # Not every loader has that method.
        with suppress(OSError):
            return Path(file).read_bytes()
    except OSError:
        pass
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
