"""LogSyncs: whether a power loss can take back the unsynced writes of a program's own log."""

from __future__ import annotations


class LogSyncs:
    """Collects, for one disk, the evidence that the log is out of the simulator's reach.

    The simulator does not know which file is the log. But a log that it can take back never has more entries after a
    power loss than the node had handed out at the last sync that was seen.
    """

    def __init__(self) -> None:
        self.blind_spot = ""
        """The first reason why the log may survive a power loss whole, or an empty string."""
        self.has_seen_sync = False
        """True once a process that has a `RawNode` has synced an own file, or used an own database."""
        self._handed_out: int | None = None
        """The highest index that the running process can have stored. None until it has a `RawNode`."""
        self._synced = 0
        self._most_after_restart: int | None = None

    def note_blind_spot(self, reason: str) -> None:
        """Keep `reason`, unless there is an earlier one."""
        self.blind_spot = self.blind_spot or reason

    def note_start(self, last_index: int) -> None:
        """Note the log with which a `RawNode` starts."""
        if self._most_after_restart is not None and last_index > self._most_after_restart:
            self.note_blind_spot(
                "it has kept entries that no sync in place.directory had followed, so it is stored elsewhere"
            )
        self._handed_out = self._synced = last_index

    def note_ready(self, last_index: int) -> None:
        """Note the end of the node's log when it hands out a Ready."""
        self._handed_out = max(self._handed_out or 0, last_index)

    def note_sync(self) -> None:
        """Note a call that may have made the log durable."""
        if self._handed_out is not None:
            self._synced, self.has_seen_sync = self._handed_out, True

    def note_death(self, *, loses_all_unsynced: bool) -> None:
        """Note the end of the process."""
        self._most_after_restart = self._synced if loses_all_unsynced and self._handed_out is not None else None
        self._handed_out = None
