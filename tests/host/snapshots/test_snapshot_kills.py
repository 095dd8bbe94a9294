"""A snapshot transfer resumes after its receiver or sender is killed, and the replicas converge."""

from __future__ import annotations

from pathlib import Path

import pytest
from real_hosts import free_addresses
from snapshot_process import PIECE_BYTES, Nodes, has_all

PIECES = 64


@pytest.mark.long
def test_snapshot_transfer_completes_after_the_follower_and_the_sender_are_killed(tmp_path: Path) -> None:
    addresses = dict(enumerate(free_addresses(3), 1))
    nodes = Nodes(tmp_path, addresses, pieces=PIECES, entries=20, rate=8 << 20, writers=1)
    try:
        for id in (1, 2, 3):
            nodes.start(id, only_meets=id == 3)
        nodes.until(lambda: all(has_all(nodes, id) and nodes.running[id].last["first"] > 10 for id in (1, 2)))
        nodes.kill(3)
        follower = nodes.start(3)
        nodes.until(lambda: follower.last.get("snapshot_received_bytes", 0) > 4 << 20 or has_all(nodes, 3))
        nodes.kill(3)
        nodes.start(3)
        nodes.until(lambda: nodes.running[3].last.get("snapshot_resumed_bytes", 0) > 2 << 20 or has_all(nodes, 3))
        sent = nodes.all_sent()
        sender = nodes.until(nodes.leader)
        nodes.kill(sender)
        nodes.start(sender)
        nodes.until(lambda: all(has_all(nodes, id) for id in nodes.running))
        assert len(nodes.digests()) == 1
        assert sent < 1.5 * PIECES * PIECE_BYTES
    finally:
        nodes.end()
