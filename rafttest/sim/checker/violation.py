"""The error that a simulator or a directed schedule reports when an invariant is violated."""

from rafttest.seeds.violation import Violation, demand

__all__ = ["Violation", "demand"]
