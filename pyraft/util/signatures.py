"""The parameters of a user's function, on every supported Python."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable

__all__ = ["signature_of"]


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """As `inspect.signature`, which from Python 3.14 on raises NameError for an annotation that is not defined, such as
    a name that is imported for type checkers only.
    """
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
    return inspect.signature(function, follow_wrapped=follow_wrapped)
