"""The smallest event loop around a RawNode: a cluster of one that stores what is proposed.

python -m examples.single_node
"""

from collections import deque

from pyraft import ConfChangeError, Config, MemoryStorage, Peer, RawNode
from raftpb import ConfState, Entry, EntryType, Message, decode_change


class Loop:
    """A node, its log, and the application state built from its committed entries."""

    def __init__(self) -> None:
        self.log = MemoryStorage()  # a real application mirrors here what it writes to disk
        self.node = RawNode(Config(id=1, storage=self.log))
        self.node.bootstrap([Peer(1)])
        self.state: list[str] = []
        self.conf_state = ConfState()
        self.requests: deque[bytes] = deque()

    def run_once(self) -> None:
        """Tick the node, propose a pending request, and handle all resulting Readys."""
        self.node.tick()
        if self.node.basic_status().soft_state.leader and self.requests:
            self.node.propose(self.requests.popleft())
        while self.node.has_ready():
            ready = self.node.ready()

            # 1. Persist: the snapshot, the entries and the hard state. On a disk, in one transaction; obey must_sync.
            if ready.snapshot is not None:
                self.log.apply_snapshot(ready.snapshot)
            self.log.append(ready.entries)
            if ready.hard_state is not None:
                self.log.set_hard_state(ready.hard_state)

            # 2. Send the messages, now that the state they depend on is on disk.
            for message in ready.messages:
                self.send(message)

            # 3. Apply what is committed, in order.
            for entry in ready.committed_entries:
                self.apply(entry)

            # 4. Tell the node that all of it is done.
            self.node.advance()

    def send(self, message: Message) -> None:
        """Fail, because a cluster of one has no peers. A real application sends the message here, and may lose it."""
        raise AssertionError(f"a cluster of one has nobody to send {message} to")

    def apply(self, entry: Entry) -> None:
        """Apply a committed entry to the application state, or to the membership."""
        if entry.type is not EntryType.EntryNormal:
            self.change_members(entry)
        elif entry.data:  # a new leader begins with an empty entry
            self.state.append(entry.data.decode(errors="replace"))

    def change_members(self, entry: Entry) -> None:
        """Apply a membership change, and keep the resulting configuration for the next snapshot."""
        try:
            self.conf_state = self.node.apply_conf_change(decode_change(entry))
        except ConfChangeError as error:  # invalid, committed by an older version's leader; it has no effect
            print(f"entry {entry.index} is skipped: {error}")


def main() -> None:
    """Store three words."""
    loop = Loop()
    loop.requests.extend([b"the", b"log", b"is the truth"])
    while len(loop.state) < 3:
        loop.run_once()
    print("applied:", *loop.state)


if __name__ == "__main__":
    main()
