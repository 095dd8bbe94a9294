"""A trial: one run of a program, in which one value is replaced by a loose one.

A loose value is not of the declared type, but Python may well take it. Compiled code checks declared types, so such
a value shows where a build could behave differently.
"""

import dataclasses
import inspect
from collections.abc import Collection
from fractions import Fraction
from pathlib import Path

import numpy

DOES_NOT_APPLY = object()

_BUILT_IN = (int, float, str, bytes, list, tuple, dict, set, frozenset)


def _number(usual):
    return usual if type(usual) in (int, float) and abs(usual) < 2**53 else 1


def _items(usual):
    is_collection = isinstance(usual, Collection) and not isinstance(usual, str | bytes)
    return list(usual) if is_collection else [usual]


def _as_subclass(usual):
    kind = type(usual)
    if kind in _BUILT_IN:
        return type("Subclass", (kind,), {})(usual)
    # The core's values are final: compiled, nothing can derive from them.
    if dataclasses.is_dataclass(kind) and kind.__module__.startswith(("pyraft.host.", "pyraft.net.", "pyraft.disk.")):
        fields = {field.name: getattr(usual, field.name) for field in dataclasses.fields(kind) if field.init}
        return type("Subclass", (kind,), {})(**fields)
    return DOES_NOT_APPLY


def _with_numbers(convert, usual):
    """Convert the ints in a list or among the keys of a dict, or the int itself."""
    if type(usual) is int and abs(usual) < 2**53:
        return convert(usual)
    if type(usual) is dict and usual and all(type(key) is int for key in usual):
        return {convert(key): value for key, value in usual.items()}
    if type(usual) in (list, tuple, frozenset) and usual and all(type(item) is int for item in usual):
        return type(usual)(map(convert, usual))
    return DOES_NOT_APPLY


def _with_a_bool(usual):
    if type(usual) is int:
        return True
    converted = _with_numbers(lambda number: number == 1 or number, usual)
    return True if converted is DOES_NOT_APPLY else converted


LOOSE_VALUES = {
    "None": lambda usual: None,
    "bool": _with_a_bool,
    "numpy": lambda usual: _with_numbers(numpy.int64, usual),
    "float": lambda usual: float(_number(usual)),
    "Fraction": lambda usual: Fraction(_number(usual)),
    "bytearray": lambda usual: bytearray(usual if isinstance(usual, bytes) else b"x"),
    "memoryview": lambda usual: memoryview(usual) if isinstance(usual, bytes) else DOES_NOT_APPLY,
    "Path": lambda usual: Path(usual if isinstance(usual, str | Path) else "x"),
    "subclass": _as_subclass,
    "tuple": lambda usual: tuple(_items(usual)),
    "generator": lambda usual: (item for item in _items(usual)),
}
"""Each makes a loose value that is as close to the usual one as it can be."""


class Trial:
    """What a program calls the library through. Without a `place`, nothing is replaced."""

    def __init__(self, place=None, loosen=None):
        self.usual_values = {}
        """What the program has passed or supplied so far, by place."""
        self._place = place
        self._loosen = loosen

    def supply(self, place, value):
        """Return `value`, or its replacement if this trial is about `place`."""
        self.usual_values.setdefault(place, value)
        return self._loosen(value) if place == self._place else value

    def call(self, function, /, *arguments, **keywords):
        """Call `function`. Each of its parameters is a place, also those that are left to their defaults."""
        bound = inspect.signature(function).bind(*arguments, **keywords)
        bound.apply_defaults()
        for name, value in bound.arguments.items():
            place = f"{function.__qualname__}({name})"
            assert value is not ..., f"pass {place}: a compiled function does not show this default"
            if repr(value) == "<factory>":
                field = next(field for field in dataclasses.fields(function) if field.name == name)
                value = field.default_factory()  # noqa: PLW2901
            bound.arguments[name] = self.supply(place, value)
        return function(*bound.args, **bound.kwargs)

    def stand_in(self, protocol, target):
        """Return a user's own object that does what `target` does. Each attribute and each result is a place."""
        return _StandIn(self, protocol.__name__, target)


class _StandIn:
    def __init__(self, trial, name, target):
        self._trial = trial
        self._name = name
        self._target = target

    def __getattr__(self, name):
        found = getattr(self._target, name)
        place = f"{self._name}.{name}"
        if not callable(found):
            return self._trial.supply(place, found)
        return lambda *arguments, **keywords: self._trial.supply(f"{place}()", found(*arguments, **keywords))
