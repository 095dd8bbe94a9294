"""Deprecated: `ScriptError` is `rafttest.sim.directed.mailbox.ScheduleError`."""

from pyraft.core.deprecated import moved_names
from rafttest.sim.directed.mailbox import ScheduleError

__getattr__ = moved_names(__name__, {"ScriptError": ("rafttest.sim.directed.mailbox.ScheduleError", ScheduleError)})
