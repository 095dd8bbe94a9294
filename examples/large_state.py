"""A state machine with a large in-memory state. It keeps applying requests during a snapshot, without copying the
state.

python -m examples.large_state
"""

from __future__ import annotations

import asyncio
import struct
import tempfile
from collections.abc import Sequence
from pathlib import Path

from pyraft.host import CapturedDict, Host, HostOptions, LargeDict, Request, SnapshotReader, SnapshotWriter

_PAIR = struct.Struct(">IQ")


class Words:
    """Counts words."""

    def __init__(self) -> None:
        self.counts: LargeDict[bytes, int] = LargeDict()

    def apply(self, requests: Sequence[Request]) -> list[bytes]:
        """Count the words in each request, and reply with the new count of its first word."""
        return [self._count(request.data.split()) for request in requests]

    def _count(self, words: list[bytes]) -> bytes:
        for word in words:
            self.counts[word] = self.counts.get(word, 0) + 1
        return b"%d" % self.counts[words[0]] if words else b"0"

    def capture(self) -> CapturedWords:
        """Capture the current counts for a snapshot. This is fast, however many counts there are."""
        return CapturedWords(self.counts.capture())

    def install_files(self, reader: SnapshotReader) -> None:
        """Load the counts from a snapshot, then swap them in all at once."""
        counts: LargeDict[bytes, int] = LargeDict()
        with reader.open("words") as file:
            while head := file.read(_PAIR.size):
                length, count = _PAIR.unpack(head)
                counts[file.read(length)] = count
        self.counts = counts


class CapturedWords:
    """A frozen view of the word counts, for a snapshot."""

    def __init__(self, counts: CapturedDict[bytes, int]) -> None:
        self._counts = counts

    def write(self, writer: SnapshotWriter) -> None:
        """Write the counts to the snapshot. Runs in another thread."""
        with writer.open("words") as file:
            for word, count in self._counts.items():
                file.write(_PAIR.pack(len(word), count) + word)

    def close(self) -> None:
        """Release the frozen view of the counts."""
        self._counts.close()


async def main() -> None:
    """Count words in two consecutive runs of the same node."""
    with tempfile.TemporaryDirectory() as directory:
        options = HostOptions(
            cluster="words", node=1, founders={1: "127.0.0.1:1"}, listen="127.0.0.1:0", data_dir=Path(directory)
        )
        words = Words()
        async with await Host.open(options) as host:
            group = await host.open_group("words", words)
            for start in range(0, 50_000, 5_000):
                await group.propose(b" ".join(b"w%d" % number for number in range(start, start + 5_000)))
            making = asyncio.create_task(group.snapshot())
            times = await group.propose(b"w1 and more")  # served while the snapshot is written
            await making
            print(f"first life:  {len(words.counts)} words; w1 came {times.decode()} times")
        again = Words()
        async with await Host.open(options) as host:
            await host.open_group("words", again)
            print(f"second life: {len(again.counts)} words; w1 came {again.counts[b'w1']} times")


if __name__ == "__main__":
    asyncio.run(main())
