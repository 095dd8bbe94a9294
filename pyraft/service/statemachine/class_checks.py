"""Checks a `State` class for declarations that cannot take effect.

A class is refused only if none of its commands can work. Other mistakes get a warning, because an application that has
them may already be in production.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Iterator
from functools import cached_property
from typing import Any, Final

import msgspec

from pyraft.service.state import State, is_lazy, mark_of
from pyraft.service.statemachine.assignments import assignments, can_return
from pyraft.service.statemachine.schema import annotated_in
from pyraft.util.signatures import signature_of

_FIELDS: Final = (type(msgspec.field()), dataclasses.Field)


def check_declarations(cls: type[State]) -> Iterator[str]:
    """Yield warnings about a class that `Schema` has accepted. Raises TypeError if none of its commands can work."""
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    annotated = {name for base in cls.__mro__ for name in annotated_in(base)}
    failures: dict[str, str] = {}
    for name, member in members.items():
        title = f"{cls.__name__}.{name}"
        if name.startswith("__"):
            continue
        if mark_of(member) is not None and (failure := _why_it_always_fails(cls, title, member, members)):
            failures[name] = failure
        elif isinstance(member, property | cached_property):
            if mark := mark_of(member.fget if isinstance(member, property) else member.func):
                yield f"{title} is a property, so its @{mark.kind} has no effect: make it a plain method"
        elif callable(member):
            for problem in dict.fromkeys(_failing_assignments(cls, member, members).values()):
                yield f"{title} fails where it assigns {problem}"
        elif name not in annotated and (isinstance(member, _FIELDS) or not _is_hashable(member)):
            yield f"{title} is not replicated, and no snapshot keeps its changes: annotate it, as a field or a ClassVar"
    marks = {name: mark for name, member in members.items() if (mark := mark_of(member)) is not None}
    needed = [name for name, mark in marks.items() if mark.kind == "command"] or list(marks)
    if needed and all(name in failures for name in needed):
        raise TypeError(failures[needed[0]])
    yield from failures.values()


def _is_hashable(value: object) -> bool:
    """Return True if `hash` works, which suggests immutability. Even an unhashable `Struct` has `__hash__`."""
    try:
        hash(value)
    except Exception:
        return False
    return True


def _why_it_always_fails(cls: type[State], title: str, method: Any, members: dict[str, Any]) -> str:
    """Return why a command or query can never run, or an empty string. `method` may be a decorator's wrapper."""
    if is_lazy(method):
        return f"{title} must be a plain function: no decorator with `async def` or `yield`"
    if hasattr(method, "cache_info") and not _is_hashable(cls()):
        return f"{title} cannot be cached, because the state changes: remove @cache or @lru_cache"
    if not inspect.isfunction(method):
        return ""
    try:
        signature_of(method, follow_wrapped=False).bind_partial(None)
    except TypeError:
        return f"{title} needs `self` as its first parameter"
    failing = _failing_assignments(cls, method, members)
    # A decorator may catch the error, or not call the function.
    if failing and inspect.unwrap(method) is method and not can_return(method.__code__, failing):
        return f"{title} would fail at every call: it assigns {next(iter(failing.values()))}"
    return ""


def _failing_assignments(cls: type[State], method: Any, members: dict[str, Any]) -> dict[int, str]:
    """Return a description of each assignment in `method` that would fail, by instruction offset."""
    function = inspect.unwrap(method)
    if isinstance(method, staticmethod) or not inspect.isfunction(function):
        return {}
    problems = {at: _why_fixed(cls, name, members) for at, name in assignments(function.__code__).items()}
    return {at: problem for at, problem in problems.items() if problem}


def _why_fixed(cls: type[State], name: str, members: dict[str, Any]) -> str:
    """Describe why `self.<name>` cannot be assigned; return an empty string if the assignment may work."""
    member = members.get(name)
    if inspect.isfunction(members["__setattr__"]):
        return ""
    if cls.__struct_config__.frozen:
        return f"self.{name}, and the class is frozen. Remove frozen=True"
    if isinstance(member, property) and member.fset is None:
        return f"self.{name}, a property without a setter"
    if hasattr(type(member), "__set__") or cls.__struct_config__.dict:
        return ""
    kind = type(member).__name__ if type(member) in (bool, int, float, str, bytes) else "TYPE"
    return f"self.{name}, which is not a field. Annotate it in the class, without ClassVar: `{name}: {kind} = ...`"
