"""Deprecated: the directed schedules are in `rafttest.sim.directed.schedule`."""

from pyraft.core.deprecated import moved_names, renamed_attribute
from rafttest.sim.checker import violation
from rafttest.sim.directed import mailbox, schedule


class _Script(schedule.DirectedSchedule):
    story = renamed_attribute("Script.story", "scenario")
    mail = renamed_attribute("Script.mail", "mailbox")


__getattr__ = moved_names(
    __name__,
    {
        "FIRST": ("rafttest.sim.directed.schedule.FIRST", schedule.FIRST),
        "Script": ("rafttest.sim.directed.schedule.DirectedSchedule", _Script),
        "ScriptError": ("rafttest.sim.directed.mailbox.ScheduleError", mailbox.ScheduleError),
        "Violation": ("rafttest.sim.checker.violation.Violation", violation.Violation),
    },
)
