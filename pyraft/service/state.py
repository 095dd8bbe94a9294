"""State, and the decorators of its methods: what the author of a service writes."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, TypeVar, overload

import msgspec

F = TypeVar("F", bound=Callable[..., Any])
Raises = type[Exception] | tuple[type[Exception], ...]

_MARK: Final = "__pyraft__"


class State(msgspec.Struct):
    """The replicated data of a service: annotated fields with defaults, and methods marked `command` or `query`.

    Snapshots are made of the fields. A class that keeps other data defines `capture(self)`, which returns a function
    that returns bytes, and the class method `from_snapshot(cls, data)`. A large one defines `digest(self)`, which
    returns bytes that are equal for equal states, to spare the members a pass over all fields.

    The three can be added later: old snapshots still load, members report different states until all have the new
    `digest`, and a node cannot go back after its next snapshot.
    """


@dataclass(frozen=True, slots=True)
class Mark:
    """What a decorator says about a method."""

    kind: Literal["command", "query", "migration"]
    since: int = 1
    raises: tuple[type[Exception], ...] = ()
    internal: bool = False
    level: int = 1


def mark_of(function: object) -> Mark | None:
    """Return the mark of a decorated method; None for anything else."""
    mark = getattr(function, _MARK, None)
    return mark if isinstance(mark, Mark) else None


def is_lazy(function: object) -> bool:
    """Return True if a call of `function` does not run its body."""
    checks = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return any(check(function) for check in checks)


@overload
def command(method: F, /) -> F: ...
@overload
def command(*, raises: Raises = (), since: int = 1, internal: bool = False) -> Callable[[F], F]: ...
def command(method: Any = None, /, *, raises: Raises = (), since: int = 1, internal: bool = False) -> Any:
    """Mark a method that changes the state. It runs on every node, so it may use only the state and its arguments.
    It runs in a copy of the context in which the service was started.

    `raises`: exceptions that are raised again at the caller; what the method has changed before stays changed. Any
    other exception undoes the call, and the caller gets CommandError; a node on which alone it is raised stops.
    `since`: the version from which it may be called. `internal`: clients may not call it, only code that runs on a
    node.
    """
    return _decorate(method, Mark("command", since, _classes(raises), internal))


@overload
def query(method: F, /) -> F: ...
@overload
def query(*, raises: Raises = (), since: int = 1) -> Callable[[F], F]: ...
def query(method: Any = None, /, *, raises: Raises = (), since: int = 1) -> Any:
    """Mark a method that reads the state and changes nothing. It runs on one node, and sees every command that was
    acknowledged before the call. `raises`, `since`: as for `command`; any other exception becomes a ResultError.
    """
    return _decorate(method, Mark("query", since, _classes(raises)))


def migration(version: int) -> Callable[[F], F]:
    """Mark a method without arguments that runs once, on every node at the same entry, when `version` comes into force.
    A new cluster runs it on the empty state.
    """
    if type(version) is not int or version < 2:
        raise TypeError(f"expected @migration(version) with a version from 2 on, got {version!r}")
    decorate: Callable[[F], F] = _decorate(None, Mark("migration", version))
    return decorate


def at_level(level: int) -> Callable[[F], F]:
    """Above `command` or `query`, in the library's own states: refuse calls until `level` is in force."""

    def decorate(method: F) -> F:
        setattr(method, _MARK, replace(getattr(method, _MARK), level=level))
        return method

    return decorate


def _classes(raises: Raises) -> tuple[type[Exception], ...]:
    classes = raises if isinstance(raises, tuple) else (raises,)
    if not all(isinstance(one, type) and issubclass(one, Exception) for one in classes):
        raise TypeError(f"expected raises= as a class of exceptions or a tuple of them, got {raises!r}")
    return classes


def _decorate(method: Any, mark: Mark) -> Any:
    if type(mark.since) is not int or mark.since < 1:
        raise TypeError(f"expected since= as a version from 1 on, got {mark.since!r}")

    def decorate(function: F) -> F:
        if not inspect.isfunction(function):
            raise TypeError(f"expected a plain method under @{mark.kind}, got {function!r}")
        if is_lazy(function) or is_lazy(inspect.unwrap(function)):
            raise TypeError(f"{function.__qualname__} must run to its end at once: no `async def`, no `yield`")
        if (earlier := mark_of(function)) is not None:
            raise TypeError(f"{function.__qualname__} is a {earlier.kind} already")
        setattr(function, _MARK, mark)
        return function

    return decorate if method is None else decorate(method)
