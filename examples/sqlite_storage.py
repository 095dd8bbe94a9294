"""A node whose log is on disk, in `pyraft.io.SqliteStorage`, and survives the process.

python -m examples.sqlite_storage
"""

from __future__ import annotations

import tempfile
from pathlib import Path

from pyraft import Config, Peer, RawNode
from pyraft.io import SqliteStorage
from raftpb import Entry, EntryType, decode_change

__all__ = ["SqliteStorage", "apply", "main", "run"]


def run(path: Path, *commands: bytes, first_start: bool = False) -> list[str]:
    """Start a node from the file at `path`, propose `commands`, and return all applied texts."""
    log = SqliteStorage(path, create=first_start)
    log.claim(1, "example")
    node = RawNode(Config(id=1, storage=log))
    if log.last_index() == 0:
        node.bootstrap([Peer(1)])
    applied: list[str] = []
    waiting = list(commands)
    while waiting or node.has_ready() or not node.basic_status().soft_state.leader:
        node.tick()
        while node.basic_status().soft_state.leader and waiting:
            node.propose(waiting.pop(0))
        while node.has_ready():
            ready = node.ready()
            log.save(ready)
            applied += [text for entry in ready.committed_entries if (text := apply(node, entry))]
            node.advance()
    log.close()
    return applied


def apply(node: RawNode, entry: Entry) -> str:
    """Apply a committed entry, and return its text, or "" for a membership change."""
    if entry.type is EntryType.EntryNormal:
        return entry.data.decode()
    node.apply_conf_change(decode_change(entry))
    return ""


def main() -> None:
    """Run a node twice on one file."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "node-1.db")
        print("first life: ", *run(path, b"the", b"log", first_start=True))
        print("second life:", *run(path, b"survives"))


if __name__ == "__main__":
    main()
