"""Finds the attributes of `self` that a method assigns. It reads bytecode, as the source may be missing."""

from __future__ import annotations

import dis
from collections.abc import Container
from types import CodeType
from typing import Any, Final, cast

_JUMPS: Final = frozenset(dis.hasjrel)
_ONLY_JUMPS: Final = ("JUMP_FORWARD", "JUMP_BACKWARD")
_RAISES: Final = ("RAISE_VARARGS", "RERAISE")
_LOADS: Final = ("LOAD_FAST", "LOAD_DEREF", "STORE_FAST_LOAD_FAST")


def assignments(code: CodeType) -> dict[int, str]:
    """Return the name in each `self.name = ...` and `self.name += ...`, by the offset of the instruction."""
    if not code.co_argcount:
        return {}
    own = code.co_varnames[0]
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    if any(_stores(step, own) for step in steps):
        return {}
    found: dict[int, str] = {}
    augmented: set[str] = set()
    """Attributes that a `+=` has loaded from `self` and not stored yet."""
    for earlier, before, step in zip([steps[0], *steps], steps, steps[1:], strict=False):
        if step.opname == "LOAD_ATTR" and before.opname == "COPY" and _loads(earlier, own):
            augmented.add(step.argval)
        elif step.opname == "STORE_ATTR" and not step.is_jump_target:
            if _loads(before, own) or (before.opname == "SWAP" and step.argval in augmented):
                found[step.offset] = step.argval
            augmented.discard(step.argval)
    return found


def can_return(code: CodeType, failing: Container[int]) -> bool:
    """Return True if the function can still return when the instructions at the `failing` offsets raise."""
    bytecode = dis.Bytecode(code)
    handlers = cast(Any, bytecode).exception_entries
    steps = list(bytecode)
    place_of = {step.offset: place for place, step in enumerate(steps)}
    reached: set[int] = set()
    waiting = [0]
    while waiting:
        place = waiting.pop()
        if place in reached or place == len(steps):
            continue
        reached.add(place)
        step = steps[place]
        if step.opname.startswith("RETURN"):
            return True
        waiting += [place_of[one.target] for one in handlers if one.start <= step.offset < one.end]
        if step.opcode in _JUMPS:
            waiting.append(place_of[step.argval])
        if not (step.offset in failing or step.opname in _RAISES or step.opname.startswith(_ONLY_JUMPS)):
            waiting.append(place + 1)
    return False


def _loads(step: dis.Instruction, name: str) -> bool:
    """Return True if `step` leaves variable `name` on top of the stack. Python 3.13 can load two at once."""
    variable = step.argval[-1] if isinstance(step.argval, tuple) and step.argval else step.argval
    return step.opname.startswith(_LOADS) and variable == name


def _stores(step: dis.Instruction, name: str) -> bool:
    variables = step.argval if isinstance(step.argval, tuple) else (step.argval,)
    if step.opname == "STORE_FAST_LOAD_FAST":
        variables = variables[:1]
    return step.opname.startswith(("STORE_FAST", "STORE_DEREF")) and name in variables
