"""How a leader tells whether its proposal was committed, or is lost for good and can safely be proposed again.

With `Config.disable_proposal_forwarding`, only a leader accepts a proposal, which becomes the last entry of its log.
The term and the index of that entry then identify it.

A leader that steps down has not lost its proposals, because the next one may commit them. A node that is cut off learns
nothing, so clients still need a timeout.
"""

from collections import deque
from collections.abc import Callable
from typing import Literal, NamedTuple

from pyraft import RawNode
from raftpb import Entry

Reply = Callable[[Literal["committed", "lost", "unknown"]], object]


class Proposal(NamedTuple):
    term: int
    log_index: int
    reply: Reply


class Outcomes:
    def __init__(self, node: RawNode) -> None:
        if not node.config.disable_proposal_forwarding:
            raise ValueError("the node needs Config.disable_proposal_forwarding")
        self.node = node
        self.waiting: deque[Proposal] = deque()

    def propose(self, data: bytes, reply: Reply) -> None:
        self.node.propose(data)
        status = self.node.basic_status()
        self.waiting.append(Proposal(status.term, status.last_index, reply))

    def after_apply(self, entry: Entry) -> None:
        """Call this for each applied entry, also for an empty one."""
        while self.waiting and self.waiting[0].term < entry.term:
            self.waiting.popleft().reply("lost")
        if self.waiting and self.waiting[0][:2] == (entry.term, entry.index):
            self.waiting.popleft().reply("committed")

    def after_restore(self) -> None:
        """Call this when a snapshot from the leader has replaced the state."""
        while self.waiting:
            self.waiting.popleft().reply("unknown")
