"""A refused membership change names its request, and a refused campaign its cause."""

import logging
import pickle

import pytest
from harness import config_of, leader

from pyraft import CampaignRefusal, MemoryStorage, Peer, RawNode, RefusedConfChange
from raftpb import ConfChange, ConfChangeType, ConfChangeV2


@pytest.mark.parametrize(
    "change", [ConfChange(ConfChangeType.ConfChangeRemoveNode, 1, context=b"id"), ConfChangeV2(context=b"id")]
)
def test_refused_conf_change_carries_the_proposed_change(change):
    node = leader(voters=(1,))
    node.raw.propose_conf_change(change)
    (refused,) = node.take().refused_conf_changes
    assert refused.change == change
    assert pickle.loads(pickle.dumps(refused)).change.context == b"id"
    assert refused == RefusedConfChange(refused.index, refused.reason)


@pytest.mark.parametrize(
    ("takes_ready", "is_asynchronous", "cause"),
    [
        (True, False, "waits for advance() or LogWrite.finish()"),
        (False, False, "is not applied"),
        (True, True, "is not applied"),
    ],
)
def test_refused_campaign_logs_its_cause(takes_ready, is_asynchronous, cause, caplog):
    logger = logging.getLogger("pyraft")
    node = RawNode(config_of(1, MemoryStorage(), async_storage_writes=is_asynchronous, logger=logger))
    node.bootstrap([Peer(1)])
    if takes_ready:
        node.ready()
    assert node.campaign() is CampaignRefusal.UNAPPLIED_CONF_CHANGE
    assert caplog.messages[-1].endswith(cause)
