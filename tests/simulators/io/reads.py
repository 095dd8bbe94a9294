"""Reads: the linearizable reads of one process, served as docs/ready.md says."""

from __future__ import annotations

from collections.abc import Iterable

from pyraft import ReadState

from .state import State
from .world import World


class Reads:
    """A read that gets no answer is not repeated."""

    def __init__(self, world: World, id: int) -> None:
        self.waiting: set[int] = set()
        """The tags of the reads that have begun here, and were not answered yet."""
        self.last_answered = 0
        self._world = world
        self._id = id

    def begin(self, tag: int) -> bytes:
        """Return the context for `read_index`."""
        self.waiting.add(tag)
        self._world.checker.began_read(tag)
        return b"%d" % tag

    def answer(self, reads: Iterable[ReadState], state: State) -> None:
        """Answer at once: the core must hand out a read only when `state` has reached its index."""
        for read in reads:
            tag = int(read.context)
            if tag in self.waiting:  # otherwise an earlier process has asked
                self.waiting.remove(tag)
                self.last_answered = max(self.last_answered, tag)
                self._world.checker.answered_read(self._id, tag, state)
                self._world.count("reads answered")
