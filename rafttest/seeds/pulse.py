"""A counter that increases whenever virtual time advances in this process.

A worker process shares the counter with its parent, which can then tell a slow seed from a hung one.
"""

from __future__ import annotations

from ctypes import c_uint64

counter = c_uint64()
"""The number of times that virtual time has advanced. A worker replaces this with a counter in shared memory."""


def beat() -> None:
    """Record that virtual time has passed."""
    counter.value += 1
