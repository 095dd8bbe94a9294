"""Builds a timeline from one segment of a node's recording. The node's peers are known only from their messages.

An event's moment is the number of the input. The node is replayed as in `rafttest.record.player`. An output that
differs from the recorded one is shown as a violation and ends the timeline. Ticks without effect and status queries are
omitted.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from pyraft import RaftError, Ready
from raftpb.message import Entry, Message
from rafttest.record.calls import PROPOSE
from rafttest.record.format import Segment, read_segment
from rafttest.record.output import Form, describe
from rafttest.record.player import Difference, Input, Player
from rafttest.view.commands import describe_commands
from rafttest.view.inspect import core_of, state_of
from rafttest.view.log import SharedLog
from rafttest.view.timeline import WORLD, Kind, NodeState, Recorder, Section, Timeline, shortened

_KINDS: Final[dict[str, Kind]] = {
    "advance": Kind.ANSWER,
    "apply_conf_change": Kind.APPLY,
    "ready": Kind.READY,
    "status": Kind.NOTE,
    "step": Kind.RECEIVE,
    "step_storage": Kind.ANSWER,
    "tick": Kind.TICK,
}
"""The event kind for each recorded call name. Any other call is a `Kind.REQUEST`."""


def timeline_of_recording(path: Path) -> Timeline:
    """Replay the segment file at `path` and return its timeline. Raises RecordingError or OSError if it is
    unreadable.
    """
    watcher = _RecordingWatcher(read_segment(path))
    watcher.watch()
    watcher.timeline.title = path.name
    return watcher.timeline


class _RecordingWatcher(Player):
    """A `Player` that builds a timeline while it replays a segment."""

    def __init__(self, segment: Segment) -> None:
        super().__init__(segment)
        self.id = self.opening.node
        self.timeline = Timeline("", unit="input", witness=self.id, nodes=[self.id], describe_data=describe_commands)
        self.recorder = Recorder(self.timeline, self._look)
        self._refusal: list[str] = []
        """The lines of the error with which the next message was refused; empty if it was accepted."""
        self._below: tuple[int, Entry | None] = (0, None)
        """Where the core's own entries began at the last look, and the remembered entry before them."""
        self._log = SharedLog(1)

    def watch(self) -> None:
        opening = self.opening
        self.timeline.facts = [
            ("recording", self.segment.path),
            ("node", str(self.id)),
            ("segment", str(opening.number)),
            ("first input", str(opening.first_input)),
            ("written by", opening.writer),
        ]
        self.timeline.sections.append(Section(0, f"segment {opening.number}"))
        self.recorder.add(Kind.START, self.inputs, self.id, "the recording begins")
        while not self.is_at_end():
            noted, known = len(self.notes), len(self.timeline.events)
            difference = self.play(self.inputs + 1)
            if len(self.timeline.events) > known:
                self._leave_out_what_was_nothing()
            self._add_notes(noted)
            if difference is not None:
                self._add_difference(difference)
                return
        self.recorder.settle()

    def _add_difference(self, difference: Difference) -> None:
        lines = [f"the replay differs at input {difference.input.number}", "recorded:", *difference.expected]
        lines += ["now:", *difference.actual]
        self.recorder.add(Kind.VIOLATION, self.inputs, WORLD, "\n".join(lines))

    def taking(self, one: Input) -> None:
        kind = _KINDS.get(one.call.name, Kind.REQUEST)
        printed = describe(one.output) if one.output[0] == Form.ERROR else []
        if kind is Kind.RECEIVE:
            self._refusal = printed
            return
        text = f"propose {shortened(describe_commands(*one.arguments))}" if one.call is PROPOSE else str(one)
        self.recorder.add(kind, one.number, self.id, "\n".join([text, *printed]))

    def stepping(self, m: Message) -> None:
        self._know(m.from_)
        kind = Kind.REFUSE if self._refusal else Kind.RECEIVE
        self.recorder.came_from_outside(kind, self.inputs, m, "; ".join(self._refusal), self.id)

    def handed_out(self, made: Ready) -> None:
        event = self.timeline.events[-1]
        parts = [
            (len(made.entries), "to write"),
            (len(made.committed_entries), "committed"),
            (len(made.messages), "messages"),
        ]
        event.text = "ready " + ", ".join(f"{count} {what}" for count, what in parts if count)
        for m in made.messages:
            if m.to > 0 and m.to != self.id:
                self._know(m.to)
                self.recorder.sent(self.inputs, m)

    def _know(self, peer: int) -> None:
        if peer > 0 and peer not in self.timeline.nodes:
            self.timeline.nodes = sorted([*self.timeline.nodes, peer])

    def _leave_out_what_was_nothing(self) -> None:
        event = self.timeline.events[-1]
        if event.kind not in {Kind.TICK, Kind.NOTE} or self.recorder.known(self.id) != self._look(self.id):
            return
        try:
            if event.kind is Kind.NOTE or not self.node.has_ready():
                self.recorder.undo()
        except RaftError:
            return

    def _add_notes(self, noted: int) -> None:
        for _, text in self.notes[noted:]:
            self.recorder.add(Kind.NOTE, self.inputs, self.id, text)
            self.timeline.sections.append(Section(len(self.timeline.events) - 1, text))

    def _look(self, id: int) -> NodeState | None:
        if id != self.id:
            return None
        try:
            core = core_of(self.node)
        except RaftError:
            return None
        tail = core.log.unstable
        below, last = (tail.base, self.entries.get(tail.base - 1)), self._log.last
        # If an entry is unchanged, so are all entries before it.
        if (
            below == self._below
            and tail.base <= last <= tail.last
            and self._log.entry(last) == tail.entries[last - tail.base]
        ):
            self._log = self._log.then(last + 1, tail.entries[last + 1 - tail.base :])
        else:
            self._below, self._log = below, self._log_below(tail.base).then(tail.base, tail.entries)
        return state_of(core, self._log)

    def _log_below(self, base: int) -> SharedLog:
        """Return the remembered entries below index `base`. Usually this is the previous log, trimmed at either end."""
        entry = self.entries.get(base - 1)
        if entry is None:
            return SharedLog(base)
        if self._log.entry(base - 1) == entry:
            first = self._log.first
            while first not in self.entries:
                first += 1
            return self._log.compacted(first)
        first = base - 1
        while first - 1 in self.entries:
            first -= 1
        return SharedLog(first, [self.entries[index] for index in range(first, base)])
