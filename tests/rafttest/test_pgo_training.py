"""The training workloads of the profile-guided build run to completion."""

from __future__ import annotations

import asyncio

import pytest

from rafttest.training import durable_group, served_client, steady_group


@pytest.mark.parametrize("has_wire", [False, True], ids=["values", "wire"])
@pytest.mark.parametrize(("size", "batch"), [(1, 1), (3, 64)])
def test_steady_replication_workload_applies_every_proposal_on_every_member(
    size: int, batch: int, has_wire: bool
) -> None:
    members = steady_group(size, batch, 320, has_wire=has_wire)
    assert [member.applied for member in members] == [320] * size
    assert members[0].answered == 320 // batch // 16 + (batch > 16)


@pytest.mark.slow
def test_single_host_workload_applies_every_client_request() -> None:
    assert asyncio.run(served_client(600)) == 600 * 128


def test_three_host_workload_with_logs_on_disk_applies_every_request(tmp_path):
    assert asyncio.run(durable_group(tmp_path, 120)) == 120 * 128
