"""`cluster`: proposals to the leader of n nodes, in batches, until every node has applied them.

Shape: nodes, batch, bytes, wire (1: every message is encoded and decoded), batch_append, skip_bcast_commit, check. An
operation is one entry applied on all nodes. Every proposal is a fresh copy of its payload, cut out of a request.
"""

from __future__ import annotations

from benchmarks.workloads.bench import FIRST_INDEX, Bench, Shape, framed, knobs_of, payloads
from benchmarks.workloads.nodes import Nodes

_PAYLOADS = 64


class ClusterBench(Bench):
    """Nodes that have elected node 1."""

    def __init__(self, shape: Shape) -> None:
        super().__init__(shape)
        self.waits_for_heartbeat = shape.get("skip_bcast_commit", 0) == 1
        is_wired, is_checked = (shape.get(name, 0) == 1 for name in ("wire", "check"))
        self.nodes = Nodes(shape["nodes"], wire=is_wired, check=is_checked, knobs=knobs_of(shape))
        made = [framed(payload) for payload in payloads(_PAYLOADS, shape["bytes"])]
        self.batches: list[list[bytes]] = [made[i : i + self.batch] for i in range(0, _PAYLOADS, self.batch)]
        self.last_index: int = FIRST_INDEX
        self.last_payloads: list[bytes] = []
        self.nodes.elect()
        if self.waits_for_heartbeat:
            self.nodes.spread_commit()
        self.last_index += 1  # the empty entry of the new leader
        self._count()

    def run(self, operations: int) -> None:
        nodes = self.nodes
        node = nodes.leader.node
        left = operations
        while left > 0:
            for batch in self.batches:
                for request in batch:
                    node.propose(request[1:])
                nodes.pump()
                nodes.compact()
                left -= self.batch
                if left <= 0:
                    break
        if self.waits_for_heartbeat:
            nodes.spread_commit()
        self.last_index += operations
        self._note_last(operations)
        self._count()

    def _note_last(self, operations: int) -> None:
        """Remember what the logs have to end in; every run starts with the first payload again."""
        rest = operations % _PAYLOADS or _PAYLOADS
        flat = [request[1:] for batch in self.batches for request in batch][:rest]
        self.last_payloads = flat[-min(rest, operations) :]

    def _count(self) -> None:
        self.messages = self.nodes.messages
        self.readies = self.nodes.readies
        self.wire_bytes = self.nodes.wire_bytes
        self.digest = self.nodes.leader.digest

    def verify(self) -> None:
        self.nodes.verify(self.last_index, self.last_payloads)
