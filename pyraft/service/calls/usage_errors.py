"""Base classes that raise a clear error if `with` or `for` is confused with its `async` form.

Type checkers do not see the methods, so that they still report the mistake.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final, NoReturn

_FOR_BLOCKING: Final = "blocking code needs a client from pyraft.service.connect(), or a BlockingNode"
_USE_ASYNC_WITH: Final = f"this is for asyncio: write `async with`; {_FOR_BLOCKING}"
_FOR_ASYNCIO: Final = "asyncio code needs a Service or an AsyncClient"


class NeedsAsyncWith:
    """Mixin for an async context manager: a plain `with` raises a helpful TypeError."""

    if not TYPE_CHECKING:

        def __enter__(self) -> NoReturn:
            raise TypeError(_USE_ASYNC_WITH)

        def __exit__(self, *_: object) -> None:
            """Python looks for this method before it calls `__enter__`."""


class PlainWithError(TypeError, AttributeError):
    """A TypeError for a `with` statement, and a missing attribute for `hasattr`."""


class _MissingMethod:
    """Raises PlainWithError when it is looked up on an object, unless a later base class has the method."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> object:
        try:
            return getattr(super(ExplainsPlainWith, owner if instance is None else instance), self._name)
        except AttributeError:
            if instance is None:
                return self
            raise PlainWithError(_USE_ASYNC_WITH) from None


class ExplainsPlainWith:
    """Like `NeedsAsyncWith`, but the object does not look like a blocking context manager.

    A framework that accepts both kinds would otherwise choose the wrong one. So this class has only the attribute that
    `with` looks up first.
    """

    if not TYPE_CHECKING:
        if sys.version_info >= (3, 14):
            __exit__ = _MissingMethod()
        else:
            __enter__ = _MissingMethod()


class NeedsWith:
    """Mixin for a blocking context manager: `async with` raises a helpful TypeError."""

    if not TYPE_CHECKING:

        async def __aenter__(self) -> NoReturn:
            raise TypeError(f"this is for blocking code: write `with`, without `async`; {_FOR_ASYNCIO}")

        async def __aexit__(self, *_: object) -> None:
            """Python looks for this method before it calls `__aenter__`."""


class NeedsAsyncFor:
    """Mixin for an async iterator: a plain `for` raises a helpful TypeError."""

    if not TYPE_CHECKING:

        def __iter__(self) -> NoReturn:
            raise TypeError(f"this is for asyncio: write `async for`; {_FOR_BLOCKING}")

        __next__ = __iter__


class NeedsFor:
    """Mixin for a blocking iterator: `async for` raises a helpful TypeError."""

    if not TYPE_CHECKING:

        def __aiter__(self) -> NoReturn:
            raise TypeError(f"this is for blocking code: write `for`, without `async`; {_FOR_ASYNCIO}")

        __anext__ = __aiter__


class OneBlock:
    """Mixin for the context manager of a lock or job run: iterating over it raises a helpful TypeError."""

    if not TYPE_CHECKING:

        def __iter__(self) -> NoReturn:
            statement = "async with" if isinstance(self, NeedsAsyncWith) else "with"
            raise TypeError(f"a lock or turn is for one block: write `{statement}`, inside `while True` to repeat it")

        __aiter__ = __iter__
