"""Where the `with` statements of a function are, read from its bytecode. Python has no other way to ask."""

from __future__ import annotations

import dis
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from types import CodeType
from typing import Final

_AWAITING: Final = ("SEND", "YIELD_VALUE", "RESUME", "JUMP_BACKWARD_NO_INTERRUPT", "CLEANUP_THROW", "END_SEND")


@dataclass(frozen=True, slots=True)
class WithBlock:
    """A `with` or `async with` statement. Offsets are values of a frame's `f_lasti`."""

    entry: range
    """The offsets at which `__enter__` or `__aenter__` runs."""
    body: frozenset[int]
    target: str | None
    """The variable after `as`."""
    yields: bool
    awaits: bool
    """True if the body has an `await` or a `yield from`."""


@lru_cache(maxsize=1024)
def with_blocks(code: CodeType) -> tuple[WithBlock, ...]:
    """Return the `with` statements of `code`. The body of each is what its exception handler covers."""
    instructions = list(dis.get_instructions(code))
    bodies: dict[int, set[int]] = {
        handler.offset: set() for handler, after in pairwise(instructions) if after.opname == "WITH_EXCEPT_START"
    }
    entries = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
    handlers = {offset: entry.target for entry in entries for offset in range(entry.start, entry.end, 2)}
    for offset, innermost in handlers.items():
        handler = innermost
        while handler is not None:
            if handler in bodies:
                bodies[handler].add(offset)
            handler = handlers.get(handler)
    return tuple(_describe(instructions, body) for body in bodies.values() if body)


def _describe(instructions: list[dis.Instruction], body: set[int]) -> WithBlock:
    first = next(one for one in instructions if one.offset in body)
    entry = max(one.offset for one in instructions if one.offset < first.offset and one.opname not in _AWAITING)
    target = None
    if first.opname.startswith("STORE_"):
        # From Python 3.13 on, one instruction may store a variable and load another.
        target = first.argval[0] if isinstance(first.argval, tuple) else first.argval
    before_yields = {
        before.opname for before, one in pairwise(instructions) if one.opname == "YIELD_VALUE" and one.offset in body
    }
    return WithBlock(
        range(entry, first.offset),
        frozenset(body),
        target,
        yields=bool(before_yields - {"SEND"}),
        awaits="SEND" in before_yields,
    )


@lru_cache(maxsize=1024)
def is_loop_header(code: CodeType, offset: int) -> bool:
    """Return True if a `for` or `async for` statement fetches its next item at `offset`."""
    names = [one.opname for one in dis.get_instructions(code) if one.offset <= offset]
    # One constant is loaded between GET_ANEXT and the SEND that runs the generator; from Python 3.15 on, two are.
    return names[-1:] == ["FOR_ITER"] or "GET_ANEXT" in names[-4:]
