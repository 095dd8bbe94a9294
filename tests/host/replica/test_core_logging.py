"""Logging of a group's Raft core: messages name the group, and details stay below the INFO level."""

import logging

import pytest
from virtual_cluster import Cluster, simulate

from pyraft.host.replica.core_log import CoreLog


def test_only_leadership_and_transport_messages_are_logged_at_info_level(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        await cluster.leader()
        await cluster.end()

    caplog.set_level(logging.INFO)
    simulate(scenario())
    assert {record.name for record in caplog.records} == {"pyraft.host.replica.leadership", "pyraft.host.net.transport"}


def test_core_warnings_and_errors_are_prefixed_with_the_group_name(caplog: pytest.LogCaptureFixture) -> None:
    log = CoreLog("orders")
    log.warning("%d: a stranger", 1)
    log.error("%d: no more", 2)
    assert caplog.messages == ["group orders: 1: a stranger", "group orders: 2: no more"]
