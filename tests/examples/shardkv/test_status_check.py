"""`ctl status --check` passes only while every slot is served and any one node may be stopped."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from pathlib import Path

import pytest
from test_store_on_hosts import SLOTS, rest, run, store

from examples.shardkv import ctl
from examples.shardkv.meta.cluster_map import ClusterMap, Move, ShardGroup
from examples.shardkv.shard.commands import GROUP_BYTES, Order, Step
from examples.shardkv.survey import Replica, Report, Survey, survey
from pyraft.admin import Problem
from pyraft.host import Group

MAP = ClusterMap(groups={1: ShardGroup((1, 2)), 2: ShardGroup((1, 2))}, owners=(1, 1, 2, 2))
WELL = Replica(1, 1, 2, running=0b11)


def problems(first: Replica, second: Replica = WELL, found: ClusterMap = MAP) -> list[str]:
    """Judge group 1 as its leader, node 1, and node 2 report it."""
    others = {0: WELL, 2: replace(WELL, running=0b1100)}
    reports = [Report(id, groups={**others, 1: one}, refusals={3 - id: ""}) for id, one in ((1, first), (2, second))]
    return Survey({one.node: Report.decode(one.encode()) for one in reports}).group_problems(found)


def test_slot_is_reported_unserved_unless_its_owner_or_the_destination_of_its_move_serves_it() -> None:
    assert problems(replace(WELL, running=0b11)) == []
    assert problems(replace(WELL, running=0b01)) == ["nobody serves 1 slots of group 1, from slot 1 on"]
    assert problems(replace(WELL, running=0b11), found=replace(MAP, owners=(1, 1, 1, 2), moves={2: Move(1, 2)})) == []


def test_status_check_lists_a_members_health_problems_whether_it_or_its_leader_reports_them() -> None:
    assert problems(WELL, replace(WELL, problems=[Problem("unfit", "own")])) == ["group 1: node 2 is unhealthy: own"]
    assert problems(replace(WELL, unfit={2: "seen"})) == ["group 1: node 2 is unhealthy: seen"]
    full = Problem("snapshot", "full", bars_serving=False)
    assert problems(WELL, replace(WELL, problems=[full])) == ["group 1: the last snapshot on node 2: full"]


def test_status_check_lists_only_problems_that_make_stopping_a_node_unsafe() -> None:
    listed = [Problem("later", "new", bars_serving=False), Problem("harmless", "no matter", bars_stopping=False)]
    assert problems(WELL, replace(WELL, problems=listed)) == ["group 1: node 2 is unhealthy: new"]


def test_node_report_that_lacks_its_problems_is_refused() -> None:
    group = {"leader": 1, "term": 1, "level": 2, "kind": "", "size": 0}
    said = {"node": 1, "problem": "", "note": "", "groups": {1: group}, "refusals": {}}
    with pytest.raises(ValueError, match="expected the report of a node"):
        Report.decode(json.dumps(said).encode())


@pytest.mark.slow
def test_status_check_exits_1_and_names_unserved_slots_or_unhealthy_members(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        async with store(tmp_path, 1) as (nodes, routes):

            async def check() -> int:
                return await ctl.run(["--servers", nodes[1].server.address, "status", "--check"])

            async def fails_with(text: str) -> None:
                assert await check() == 1
                assert text in capsys.readouterr().out

            await fails_with(f"nobody serves {SLOTS} slots that have no group yet")
            await routes.change("join 1")
            await rest(routes)
            while await check():
                await asyncio.sleep(0.02)
            assert (await survey(routes.map)).replica(1).voters == (1,)
            with monkeypatch.context() as patch:
                patch.setattr(Group, "why_unfit", lambda *_: "it replays")
                await fails_with("group 1: node 1 is unhealthy: it replays")
            with monkeypatch.context() as patch:
                status = Group.status
                patch.setattr(Group, "status", lambda group: replace(status(group), snapshot_problem="no space"))
                await fails_with("group 1: the last snapshot on node 1: no space")
                patch.setattr(Group, "status", lambda group: replace(status(group), differing={2: 5}))
                await fails_with("group 1: node 1: its state differs from that on 2")
            await nodes[1].host.groups["shard-1"].propose(Order(Step.FREEZE, 7, 99, bytes(GROUP_BYTES)).encode())
            await fails_with("nobody serves 1 slots of group 1, from slot 7 on")

    run(scenario())
