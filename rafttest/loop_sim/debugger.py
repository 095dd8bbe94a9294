"""Tells a debugger's calls from those of the program that it has stopped."""

from __future__ import annotations

import sys


def is_call_of_debugger() -> bool:
    """Return True inside a trace function, which is where a debugger holds the program.

    Python calls no profile function there, so this sets one for a moment, unless the user has one. That slows other
    code down, so do not ask at every call. A trace function that is merely set proves nothing: coverage.py has one.
    """
    if sys._getframe().f_trace is not None:  # This call is traced. The test below would end yappi, which it cannot see.
        return False
    is_traced = sys.gettrace() is not None
    if sys.version_info >= (3, 12):
        is_traced |= sys.monitoring.get_tool(sys.monitoring.DEBUGGER_ID) is not None
    if not is_traced or sys.getprofile() is not None:
        return False
    events: list[str] = []
    sys.setprofile(lambda _, event, __: events.append(event))
    sys.setprofile(None)
    return not events
