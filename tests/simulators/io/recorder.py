"""Recorder: the recording of one node across its restarts, and its replay."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from pyraft import Config
from rafttest.record import Player, RecordingNode, read_segment
from rafttest.seeds.violation import Violation, demand

from .options import KIB

_SEGMENT_BYTES: Final = 8 * KIB


class Recorder:
    """`directory` is its own, and `count` counts a coverage point."""

    def __init__(self, directory: Path, count: Callable[[str], None]) -> None:
        self._directory = directory
        self._count = count
        self._lives: list[RecordingNode] = []

    def make_node(self, config: Config) -> RecordingNode:
        """Return the node of the next process."""
        if self._lives:
            self._end_life()
        self._lives.append(RecordingNode(config, self._directory, segment_bytes=_SEGMENT_BYTES))
        return self._lives[-1]

    def _end_life(self) -> None:
        node = self._lives[-1]
        demand(not node.stopped, "replay", f"{self._directory.name} has stopped early: {node.stopped}")
        node.close()

    def replay(self) -> None:
        """End the recording. Raises Violation unless each segment replays as it was recorded."""
        self._end_life()
        paths = sorted(self._directory.glob("*.rec"))
        for path in paths:
            difference = Player(read_segment(path)).play()
            if difference is not None:
                outputs = f"{difference.actual!s:.300}; recorded {difference.expected!s:.300}"
                raise Violation("replay", f"input {difference.input.number} of {path.name} gives {outputs}")
        if len(self._lives) > 1:
            self._count("replays across a restart")
        if len(paths) > len(self._lives):
            self._count("replays of a life in several segments")

    def close(self) -> None:
        for node in self._lives:
            node.close()
