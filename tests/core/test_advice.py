"""What a node says about two mistakes that would otherwise pass in silence."""

import pytest

from pyraft import Config, DropReason, MemoryStorage, Peer, ProposalDroppedError, RawNode, ReadDroppedError
from raftpb import ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2

ADD = ConfChangeType.ConfChangeAddNode


def test_a_node_without_members_names_bootstrap():
    node = RawNode(Config(id=1, storage=MemoryStorage()))
    with pytest.raises(ProposalDroppedError, match=r"knows no members: call bootstrap\(\)") as dropped:
        node.propose(b"x")
    assert dropped.value.reason is DropReason.NO_LEADER
    with pytest.raises(ReadDroppedError, match="bootstrap"):
        node.read_index(b"x")
    node.bootstrap([Peer(1), Peer(2)])
    with pytest.raises(ProposalDroppedError, match=r"propose again$"):
        node.propose(b"x")


@pytest.mark.parametrize(
    ("change", "warns"),
    [
        (ConfChange(ADD, id=4), True),
        (ConfChangeV2([ConfChangeSingle(ADD, 2), ConfChangeSingle(ADD)]), True),
        (ConfChange(ADD, 4, id=4), False),
        (ConfChangeV2(), False),
        (None, False),
    ],
)
def test_a_change_without_a_node_is_proposed_with_a_warning(change, warns, caplog):
    node = RawNode(Config(id=1, storage=MemoryStorage()))
    node.bootstrap([Peer(1)])
    node.ready()
    node.advance()
    caplog.clear()
    node.campaign()
    while node.has_ready():
        node.ready()
        node.advance()
    last = node.status().last_index
    node.propose_conf_change(change)
    assert node.status().last_index == last + 1
    assert ("node_id 0" in caplog.text) is warns
