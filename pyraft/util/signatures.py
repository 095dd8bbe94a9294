"""Inspects the signature of a user's function in the same way on every supported Python version."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable

__all__ = ["signature_of"]


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return `inspect.signature(function)`, tolerating undefined names in annotations.

    From Python 3.14 on, `inspect.signature` raises NameError for them, for example for a name that is imported only for
    type checkers.
    """
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)
