"""ReadyLoop with a log on disk: a cluster of one node that still has its words after a restart.

python -m examples.durable_loop words.log hello
python -m examples.durable_loop words.log world
"""

import json
import os
import sys
from pathlib import Path
from typing import TextIO

from pyraft import Config, Duties, LogWrite, MemoryStorage, Peer, RawNode, ReadyLoop
from raftpb import decode_entry, decode_hard_state, encode_entry, encode_hard_state
from raftpb.message import Entry


class Words(Duties):
    """A list of words, and the file with the log. Each line of it is one write."""

    def __init__(self, file: TextIO) -> None:
        self.words: list[str] = []
        self.file = file

    def persist(self, write: LogWrite) -> None:
        """Write it to the file. Without snapshots, there are only entries and hard states."""
        entries = [encode_entry(entry).hex() for entry in write.entries]
        hard_state = encode_hard_state(write.hard_state).hex() if write.hard_state is not None else ""
        self.file.write(json.dumps([entries, hard_state]) + "\n")
        self.file.flush()
        if write.must_sync:
            os.fsync(self.file.fileno())
        write.finish()  # a program with other work would write in a thread, and call this later

    def apply(self, entries: list[Entry]) -> None:
        """Add the words. A new leader begins with an empty entry."""
        self.words += [entry.data.decode(errors="replace") for entry in entries if entry.data]


def read_log(path: Path) -> MemoryStorage:
    """Return the log as it was written; an empty one if there is no file."""
    log = MemoryStorage()
    if path.exists():
        lines, _, torn = path.read_bytes().rpartition(b"\n")
        if torn:  # the machine lost power while it wrote this line: nobody relied on it
            os.truncate(path, path.stat().st_size - len(torn))
        for line in lines.splitlines():
            entries, hard_state = json.loads(line)
            log.append([decode_entry(bytes.fromhex(entry)) for entry in entries])
            if hard_state:
                log.set_hard_state(decode_hard_state(bytes.fromhex(hard_state)))
    return log


def main() -> None:
    """Add the words of the command line, and print all."""
    path = Path(sys.argv[1])
    log = read_log(path)
    node = RawNode(Config(id=1, storage=log))
    if log.last_index() == 0:
        node.bootstrap([Peer(1)])  # only once: later, the log says who the members are
    with path.open("a") as file:
        words = Words(file)
        loop = ReadyLoop()
        loop.add(node, log, words)
        while not node.basic_status().soft_state.leader:
            loop.tick()
            loop.run()
        for word in sys.argv[2:]:
            node.propose(word.encode())
        loop.run()
    print(*words.words)


if __name__ == "__main__":
    main()
