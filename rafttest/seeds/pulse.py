"""The pulse: a counter that grows whenever virtual time passes in this process.

A worker of a search shares it with its parent, which can then tell a seed that is slow from one that hangs.
"""

from __future__ import annotations

from ctypes import c_uint64

counter = c_uint64()
"""A worker replaces it by one in shared memory."""


def beat() -> None:
    """Record that virtual time has passed."""
    counter.value += 1
