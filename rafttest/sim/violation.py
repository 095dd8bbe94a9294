"""Deprecated: `Violation` is in `rafttest.sim.checker.violation`."""

from pyraft.core.deprecated import moved_names
from rafttest.sim.checker import violation

__getattr__ = moved_names(__name__, {"Violation": ("rafttest.sim.checker.violation.Violation", violation.Violation)})
