"""GroupLog: what one group gives to its log, and what has to wait for it.

    entries, term, vote     at once, synced
    commit index            later: losing it costs time, not data
    membership change       its commit at once, synced, and only heartbeats and their answers leave before

Source: thesis §3.8, §10.2.1; docs/ready.md.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final, Protocol

from pyraft import LogWrite
from pyraft.host.base.turns import Turns
from pyraft.host.errors import LogError
from pyraft.host.log.interface import Record, Write
from pyraft.host.log.writer import Done, Work, answer
from pyraft.host.replica.snapshots import making
from raftpb import HardState

COMMIT_TICKS: Final = 10
"""A commit index that nothing else had to be written with is written after so many ticks."""


class Log(making.Log, Protocol):
    """The place where a group writes (`pyraft.host.log.writer`)."""

    def submit(self, records: tuple[Record, ...], done: Done) -> None:
        """Write `records`, and call `done` once they are durable, or with the error if they may not be."""
        ...


class GroupLog:
    """The writes of one group."""

    def __init__(self, group: int, log: Log, turns: Turns, kept: HardState) -> None:
        """Begin with `kept`, the hard state that the log holds."""
        self.ticks_under_way = 0
        """Ticks for which writes have been under way, since one of them ended."""
        self.changes_under_way = 0
        """Membership changes whose commit is not durable yet: until then only signs of life may be sent."""
        self._group = group
        self._log = log
        self._turns = turns
        self._promised = (kept.term, kept.vote)
        """The term and the vote that were given to the log last."""
        self._commit = kept.commit
        """The highest commit index that was given to the log."""
        self._deferred: HardState | None = None
        """A hard state with another commit index than that, and nothing else that is new."""
        self._deferred_ticks = 0
        self._writes = 0
        """Writes that are under way."""

    @property
    def is_settled(self) -> bool:
        """True if all that the node knows is in the log."""
        return not self.is_writing and self._deferred is None

    @property
    def is_writing(self) -> bool:
        """True if a write is under way that the node waits for."""
        return bool(self._writes or self.changes_under_way)

    def persist(self, write: LogWrite) -> None:
        """Write entries, a term or a vote; remember a commit index. What the node wants to hear of earlier entries with
        it, its loop keeps until these are written.
        """
        state = write.hard_state
        promised = self._promised if state is None else (state.term, state.vote)
        if not write.entries and promised == self._promised:
            if self._deferred is None:
                self._deferred_ticks = 0
            self._deferred = state or self._deferred
            write.finish()
            return
        self._writes += 1
        record = Write(self._group, write.entries, self._take_state(state))
        self._log.submit((record,), partial(self._end_write, write))

    def _end_write(self, write: LogWrite, failure: LogError | None) -> None:
        self._writes -= 1
        self.ticks_under_way = 0
        if failure is not None:
            self._turns.fail(failure)
            return
        write.finish()
        self._turns.ask()

    def write_snapshot(self, write: LogWrite) -> Work:
        """Write a snapshot of the leader, in its place among the other writes; return what is done once it is durable,
        or has the LogError.
        """
        written: Work = asyncio.get_running_loop().create_future()
        record = Write(self._group, write.entries, self._take_state(write.hard_state), write.snapshot)
        self._log.submit((record,), partial(answer, written))
        return written

    def write_change(self, index: int, changed: Done) -> None:
        """Make durable that the membership change at `index` is committed; then call `changed`.

        A leader that crashed before would start in the old configuration. If others had entries by then that its own
        disk has lost, those who vote no more would refuse it their votes, and nobody else could be elected.
        """
        self._commit = max(self._commit, index)
        self.changes_under_way += 1
        record = Write(self._group, hard_state=HardState(*self._promised, self._commit))
        self._log.submit((record,), partial(self._end_change, changed))

    def _end_change(self, changed: Done, failure: LogError | None) -> None:
        if failure is not None:
            self._turns.fail(failure)
            return
        self.changes_under_way -= 1
        changed(None)

    def on_ticks(self, ticks: int) -> None:
        """Time passed: write a commit index that has waited long enough."""
        if self._writes:
            self.ticks_under_way += min(ticks, 1)  # several at once: the event loop was slow, and not the disk
        if self._deferred is not None:
            self._deferred_ticks += ticks
            if self._deferred_ticks >= COMMIT_TICKS:
                self.write_commit()

    def write_commit(self) -> None:
        """Write the commit index now, if that was put off."""
        if self._deferred is not None:
            self._log.submit((self._commit_record(),), self._note_failure)

    async def close(self) -> None:
        """Write what was put off. Raises LogError."""
        if self._deferred is not None:
            await self._log.write(self._commit_record())

    def _commit_record(self) -> Write:
        return Write(self._group, hard_state=self._take_state(None), sync=False)

    def _take_state(self, state: HardState | None) -> HardState | None:
        """Return the hard state to write now: `state`, or one that was put off."""
        state, self._deferred = state or self._deferred, None
        if state is not None:
            self._promised = (state.term, state.vote)
            self._commit = max(self._commit, state.commit)
        return state

    def _note_failure(self, failure: LogError | None) -> None:
        if failure is not None:
            self._turns.fail(failure)
