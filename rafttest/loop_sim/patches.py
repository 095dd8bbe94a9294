"""Replaces functions and classes for the simulated processes, wherever a program has imported them.

Code outside those processes, such as another thread of the test runner, keeps the real behaviour. Everything is put
back when the run ends, however it ends.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import update_wrapper
from types import FunctionType, ModuleType
from typing import Any, Final
from unittest.mock import patch

from rafttest.loop_sim.node import NodeProcess

Substitute = Callable[..., Any]
"""A replacement function. It takes the calling node, the real function, and the arguments of the call."""

_OWN_MODULES: Final = ("rafttest.loop_sim.", "rafttest.virtual.")
"""These define the substitutes, so their names stay as they are."""


class _StandIn:
    """Takes the place of a module's function. Like a built-in function, it does not become a method in a class.

    There is one for each function in all runs, because a program may store it in an object that outlives a run.
    """

    def __init__(self, real: Callable[..., Any]) -> None:
        update_wrapper(self, real, updated=())
        self.call = real

    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        return self.call(*arguments, **options)


_STAND_INS: Final[dict[object, _StandIn]] = {}


class Patches(ExitStack):
    """Holds the substitutes of one run. `calling_node` returns the node whose code is running, if there is one."""

    def __init__(self, calling_node: Callable[[], NodeProcess | None]) -> None:
        super().__init__()
        self._calling_node = calling_node
        self._pairs: list[tuple[object, object]] = []

    def substitute(self, owner: object, name: str, replacement: Substitute) -> None:
        """Send the calls of `owner.name` that come from a simulated process to `replacement`.

        For a method this takes effect at once, and for a function of a module with `install`.
        """
        real = getattr(owner, name)
        call = self._dispatcher(real, replacement)
        if isinstance(owner, ModuleType):
            stand_in = _STAND_INS.setdefault(real, _StandIn(real))
            self.enter_context(patch.object(stand_in, "call", call))
            self.replace(real, stand_in)
        else:
            self.enter_context(patch.object(owner, name, call))

    def _dispatcher(self, real: Any, replacement: Substitute) -> Callable[..., Any]:
        calling_node = self._calling_node

        def call(*arguments: Any, **options: Any) -> Any:
            node = calling_node()
            return real(*arguments, **options) if node is None else replacement(node, real, *arguments, **options)

        return call

    def replace(self, real: object, stand_in: object) -> None:
        """Let `install` put `stand_in` in the place of `real`, which is a function or a class of a module."""
        self._pairs.append((real, stand_in))

    def install(self) -> None:
        """Replace the functions and classes of modules. Only objects that the collector has not frozen are reached."""
        self.callback(_swap, {id(stand_in): real for real, stand_in in self._pairs})
        _swap({id(real): stand_in for real, stand_in in self._pairs})


def _swap(new: Mapping[int, Any]) -> None:
    """Replace the objects with these ids in all modules, classes, default arguments and closures."""
    ids = new.keys()
    namespaces: dict[int, dict[str, Any]] = {}
    for holder in gc.get_objects():
        kind = type(holder)
        if kind is FunctionType:
            namespaces[id(holder.__globals__)] = holder.__globals__
            if holder.__defaults__ or holder.__kwdefaults__ or holder.__closure__:
                _swap_in_function(holder, new)
        elif issubclass(kind, ModuleType):
            namespace = object.__getattribute__(holder, "__dict__")  # This does not load a lazy module.
            namespaces[id(namespace)] = namespace
        elif issubclass(kind, type):
            _swap_in_class(holder, new)
    for namespace in namespaces.values():
        if not ids.isdisjoint(map(id, namespace.values())) and not _is_own(namespace.get("__name__")):
            namespace.update(_changes(namespace, new))


def _swap_in_function(function: FunctionType, new: Mapping[int, Any]) -> None:
    if _is_own(function.__globals__.get("__name__")):
        return
    if function.__defaults__ and not new.keys().isdisjoint(map(id, function.__defaults__)):
        function.__defaults__ = tuple(new.get(id(value), value) for value in function.__defaults__)
    if function.__kwdefaults__:
        function.__kwdefaults__.update(_changes(function.__kwdefaults__, new))
    for cell in function.__closure__ or ():  # A dataclass keeps each `default_factory` in one.
        with suppress(ValueError):  # The cell is empty.
            if id(cell.cell_contents) in new:
                cell.cell_contents = new[id(cell.cell_contents)]


def _swap_in_class(cls: type, new: Mapping[int, Any]) -> None:
    for name, value in list(vars(cls).items()):
        if id(value) in new:
            type.__setattr__(cls, name, new[id(value)])
        elif type(value) is staticmethod and id(value.__func__) in new:
            type.__setattr__(cls, name, staticmethod(new[id(value.__func__)]))


def _changes(namespace: Mapping[str, object], new: Mapping[int, Any]) -> dict[str, object]:
    return {name: new[id(value)] for name, value in namespace.items() if id(value) in new}


def _is_own(module: object) -> bool:
    return isinstance(module, str) and module.startswith(_OWN_MODULES)
