"""What the author of a State has declared, and what cannot take effect.

A method that would fail at every call is refused. What may work, or only fails on some way through a method, gets a
warning: a program with it may be in service.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Iterator
from functools import cached_property
from typing import Any, Final

import msgspec

from pyraft.service.assignments import assignments, can_return
from pyraft.service.schema import annotated_in
from pyraft.service.state import State, is_lazy, mark_of
from pyraft.util.signatures import signature_of

_FIELDS: Final = (type(msgspec.field()), dataclasses.Field)


def check_declarations(cls: type[State]) -> Iterator[str]:
    """Yield the warnings about a class that `Schema` has taken. Raises TypeError."""
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    annotated = {name for base in cls.__mro__ for name in annotated_in(base)}
    for name, member in members.items():
        title = f"{cls.__name__}.{name}"
        if name.startswith("__"):
            continue
        if mark_of(member) is not None:
            _check_callable(cls, title, member)
        if isinstance(member, property | cached_property):
            if mark := mark_of(member.fget if isinstance(member, property) else member.func):
                yield f"{title} is a property, so its @{mark.kind} has no effect: make it a plain method"
        elif callable(member):
            yield from _check_assignments(cls, title, member, members)
        elif name not in annotated and (isinstance(member, _FIELDS) or not _is_hashable(member)):
            yield f"{title} is not replicated, and no snapshot keeps its changes: annotate it, as a field or a ClassVar"


def _is_hashable(value: object) -> bool:
    """What cannot be hashed usually can be changed. A `Struct` has `__hash__` in either case."""
    try:
        hash(value)
    except Exception:
        return False
    return True


def _check_callable(cls: type[State], title: str, method: Any) -> None:
    """Refuse a decorated method that cannot run. Another decorator may stand above the mark, and have copied it."""
    if is_lazy(method):
        raise TypeError(f"{title} must run to its end at once: no decorator with `async def` or `yield`")
    if hasattr(method, "cache_info") and not _is_hashable(cls()):
        raise TypeError(f"{title} cannot be cached, because the state changes: remove @cache or @lru_cache")
    if inspect.isfunction(method):
        try:
            signature_of(method, follow_wrapped=False).bind_partial(None)
        except TypeError:
            raise TypeError(f"{title} needs `self` as its first parameter") from None


def _check_assignments(cls: type[State], title: str, method: Any, members: dict[str, Any]) -> Iterator[str]:
    function = inspect.unwrap(method)
    if isinstance(method, staticmethod) or not inspect.isfunction(function):
        return
    problems = {at: _why_fixed(cls, name, members) for at, name in assignments(function.__code__).items()}
    failing = {at: problem for at, problem in problems.items() if problem}
    if not failing:
        return
    # A decorator may catch the error, or not call the function.
    if mark_of(method) is not None and function is method and not can_return(function.__code__, failing):
        raise TypeError(f"{title} would fail at every call: it assigns {next(iter(failing.values()))}")
    for problem in dict.fromkeys(failing.values()):
        yield f"{title} fails where it assigns {problem}"


def _why_fixed(cls: type[State], name: str, members: dict[str, Any]) -> str:
    """Return the attribute, and why it cannot be assigned; empty if it can, or may."""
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
    return f"self.{name}, which is no field. Annotate it in the class, without ClassVar: `{name}: {kind} = ...`"
