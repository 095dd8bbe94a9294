"""Thresholds: small values for the sizes at which the host splits its work, so that a short run crosses them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from unittest.mock import patch


@contextmanager
def lowered(values: Mapping[str, int]) -> Iterator[None]:
    """Set module constants, given by their dotted names, for the block. Raises AttributeError for an unknown name.

    A module that imports a constant has its own copy, which needs its own entry. Compiled code does not see a changed
    `Final` constant.
    """
    with ExitStack() as stack:
        for name, value in values.items():
            stack.enter_context(patch(name, value))
        yield
