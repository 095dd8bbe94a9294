"""A signal handler's exit, at a chosen moment."""

import sys
from contextlib import contextmanager

import pytest


@contextmanager
def exits_at(event, function):
    """Raise SystemExit at the next "call" or "return" of a Python function, and expect it to come out of the block."""

    def watch(frame, happened, _):
        if happened == event and frame.f_code is function.__code__:
            sys.exit("the handler's exit")  # An exception also removes this hook.

    with pytest.raises(SystemExit, match="the handler's exit"):  # noqa: PT012
        sys.setprofile(watch)
        try:
            yield
        finally:
            sys.setprofile(None)
