"""The meta group's slot map: its commands, their refusals, and rebalancing with the fewest moves."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from examples.shardkv.levels import LEVELS
from examples.shardkv.meta import Meta
from examples.shardkv.meta.balance import rebalance
from examples.shardkv.meta.changes import RefusedError
from examples.shardkv.meta.cluster_map import ClusterMap
from examples.shardkv.meta.machine import USAGE, check_command, decode_reply, end_command
from examples.shardkv.upkeep import spread_leaders
from pyraft.host import Request


def give(meta: Meta, command: str) -> int:
    (reply,) = meta.apply([Request(1, 1, command.encode())])
    return decode_reply(reply)


def end_moves(meta: Meta, is_moved: bool = True) -> None:
    for slot, move in meta.map.moves.items():
        meta.apply([Request(1, 1, end_command(slot, move.number, is_moved))])


def founded(groups: str, slots: int = 12) -> Meta:
    """A map of a few slots, with `groups` that have their share."""
    meta = Meta()
    meta.map = ClusterMap(owners=(0,) * slots, nodes=dict.fromkeys(range(1, 6), "host:1"))
    give(meta, f"0 join {groups}")
    end_moves(meta)
    return meta


def test_slots_rebalance_as_groups_join_and_leave_and_group_ids_are_not_reused() -> None:
    meta = founded("1,2,3 2,3,4")
    assert [meta.map.owners.count(group) for group in (1, 2)] == [6, 6]
    give(meta, "0 join 3,4,5")
    assert len(meta.map.moves) == 4
    end_moves(meta)
    give(meta, "0 leave 1")
    assert meta.map.groups[1].is_leaving
    end_moves(meta)
    assert sorted(meta.map.groups) == [2, 3]
    give(meta, "0 join 1,2,3")
    assert sorted(meta.map.groups) == [2, 3, 4], "a number is never given again"


def test_cancelled_rebalancing_move_is_not_restarted() -> None:
    meta = founded("1 1")
    give(meta, "0 join 1")
    for slot in meta.map.moves:
        give(meta, f"0 cancel {slot}")
    end_moves(meta, is_moved=False)
    assert not meta.map.moves


def test_groups_that_join_during_slot_moves_end_up_with_equal_numbers_of_slots() -> None:
    meta = founded("1")
    give(meta, "0 join 1")
    give(meta, "0 join 1")
    while meta.map.moves:
        end_moves(meta)
    assert [meta.map.owners.count(group) for group in (1, 2, 3)] == [4, 4, 4]
    assert not meta.map.is_balancing
    give(meta, "0 move 0 2" if meta.map.owners[0] != 2 else "0 move 0 1")
    end_moves(meta)
    assert not meta.map.moves, "what an operator places stays there"


def test_slot_move_to_a_leaving_group_is_cancelled_and_a_new_one_is_refused() -> None:
    meta = founded("1 1 1")
    slot = meta.map.owners.index(1)
    give(meta, f"0 move {slot} 2")
    give(meta, "0 leave 2")
    assert meta.map.moves[slot].is_cancelled
    with pytest.raises(RefusedError, match="group 2 is leaving"):
        give(meta, f"0 move {meta.map.owners.index(3)} 2")
    end_moves(meta, is_moved=False)
    while meta.map.moves:
        end_moves(meta)
    assert sorted(meta.map.groups) == [1, 3]
    assert {*meta.map.owners} == {1, 3}


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("0 move 3 9", "there is no group 9; there are: 1, 2"),
        ("0 move 12 1", "expected a slot from 0 to 11, got 12"),
        ("0 move 0 1", "slot 0 is at group 1 already"),
        ("0 move 1 1", "slot 1 is on its way to group 1"),
        ("0 cancel 0", "slot 0 is not on its way"),
        ("0 join 1,6", "node 6 is not known; start it first"),
        ("0 node 0 127.0.0.1:1 127.0.0.1:2", "expected the id of a node from 1 to"),
        ("0 join 1,1", "expected each node of a group once"),
        ("0 join", "expected the nodes of one group at least"),
        ("5000 rebalance", "expected version 5000 of the map"),
        ("0 dance", "expected VERSION and one of"),
        ("", "expected VERSION and one of"),
        ("0 join 1,x", "expected VERSION and one of"),
    ],
)
def test_invalid_command_is_refused_and_leaves_the_slot_map_unchanged(command: str, reason: str) -> None:
    meta = founded("1 1")
    give(meta, "0 move 1 1")
    before = meta.map
    with pytest.raises(RefusedError, match=reason):
        give(meta, command)
    assert meta.map == before


def test_last_shard_group_cannot_leave() -> None:
    meta = founded("1 1")
    give(meta, "0 leave 1")
    with pytest.raises(RefusedError, match="group 2 is the last one"):
        give(meta, "0 leave 2")


def test_command_with_an_outdated_map_version_is_refused() -> None:
    meta = founded("1 1")
    version = meta.map.version
    assert give(meta, f"{version} move 0 2") == version + 1
    with pytest.raises(RefusedError, match="look at it again"):
        give(meta, f"{version} move 2 2")


def test_repeated_completion_report_of_a_slot_move_does_not_end_a_later_move_of_that_slot() -> None:
    meta = founded("1 1")
    give(meta, "0 move 0 2")
    number = meta.map.moves[0].number
    end_moves(meta)
    version = give(meta, "0 move 0 1")
    assert give(meta, end_command(0, number, True).decode()) == version
    assert 0 in meta.map.moves


def test_slot_map_survives_a_snapshot_and_malformed_snapshots_are_refused() -> None:
    meta = founded("1,2 2,3")
    give(meta, "0 move 0 2")
    copy = Meta()
    copy.install(meta.capture()())
    assert copy.map == meta.map
    assert copy.digest() == meta.digest()
    assert meta.answer(b"%d" % meta.map.version) == b""
    assert ClusterMap.decode(meta.answer(b"")) == meta.map
    for data in (b"", b"{}", b"[]", b'{"version":1}'):
        with pytest.raises(ValueError, match=r"expected|Expecting"):
            copy.install(data)


@given(st.lists(st.integers(0, 5), min_size=1, max_size=30), st.sets(st.integers(1, 6), min_size=1))
def test_slots_are_spread_evenly_with_the_fewest_moves(homes: list[int], groups: set[int]) -> None:
    moves = rebalance(homes, groups)
    after = [moves.get(slot, home) for slot, home in enumerate(homes)]
    counts = sorted((after.count(group) for group in groups), reverse=True)
    assert sum(counts) == len(homes)
    assert counts[0] - counts[-1] <= 1
    # No other way to spread them keeps more where they are: the largest groups keep the largest shares.
    kept = sum(min(has, may) for has, may in zip(sorted(map(homes.count, groups), reverse=True), counts, strict=True))
    assert len(moves) == len(homes) - kept


def test_slot_map_lists_a_groups_departing_members_until_its_latest_membership_change_completes() -> None:
    meta = founded("1,2,3")
    number = give(meta, "0 members 1 1,2,4")
    group = meta.map.groups[1]
    assert (group.nodes, group.parting, group.founders, group.change) == ((1, 2, 4), (3,), (1, 2, 3), number)
    later = give(meta, "0 members 1 1,4,5")
    give(meta, f"0 settled 1 {number}")
    assert meta.map.groups[1].members() == (1, 4, 5, 3, 2), "the first change has been replaced by the second"
    give(meta, f"0 settled 1 {later}")
    assert meta.map.groups[1].members() == (1, 4, 5)
    assert give(meta, "0 members 1 5,4,1") == meta.map.version == later + 1, "it has them already"
    assert ClusterMap.decode(meta.map.encode()) == meta.map


@pytest.mark.parametrize(
    ("nodes", "reason"),
    [
        ("1,2,3", "node 3 has left group 1 for good, or is about to; choose another one"),
        ("1,1", "expected the nodes of the group, each once"),
        ("1,9", "node 9 is not known; start it first"),
    ],
)
def test_members_command_refuses_removed_duplicate_or_unknown_nodes(nodes: str, reason: str) -> None:
    meta = founded("1,2,3")
    give(meta, "0 members 1 1,2")
    with pytest.raises(RefusedError, match=reason):
        give(meta, f"0 members 1 {nodes}")


def upgraded(groups: str) -> Meta:
    """A map of level 2. Nodes 1 to 3 carry the meta group, node 4 is new too, and node 5 runs the release before."""
    meta = founded(groups)
    meta.apply([Request(1, 1, LEVELS.request(2))])
    give(meta, "0 carried 1,2,3")
    for node in (1, 4):
        give(meta, f"0 node {node} host:1 host:2 2")
    return meta


@pytest.mark.parametrize("command", ["replace 1 4", "add 1 4", "remove 1 1", "carried 1", "node 4 a:1 b:1 2"])
def test_command_that_needs_feature_level_2_gets_a_usage_error_at_feature_level_1(command: str) -> None:
    meta = founded("1,2,3")
    assert meta.apply([Request(1, 1, f"0 {command}".encode())]) == [f"{meta.map.version} {USAGE}".encode()]
    assert b"level" not in meta.map.encode()


def test_replaced_node_is_dropped_from_the_cluster_map_once_no_group_has_it_as_a_member() -> None:
    meta = upgraded("1,2,3 2,3")
    change = give(meta, "0 replace 1 4")
    assert [group.nodes for group in meta.map.all_groups().values()] == [(4, 2, 3), (4, 2, 3), (2, 3)]
    assert give(meta, "0 replace 1 4") == change
    give(meta, f"0 settled 0 {change}")
    assert 1 in meta.map.nodes
    give(meta, f"0 settled 1 {change}")
    assert 1 not in meta.map.nodes
    assert ClusterMap.decode(meta.map.encode()) == meta.map
    for command in ("node 1 a:1 b:1 2", "join 1", "add 2 1"):
        with pytest.raises(RefusedError, match="node 1 was replaced"):
            give(meta, f"0 {command}")


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("members 1 1,2,5", "node 5 has not reported level 2"),
        ("replace 1 5", "node 5 has not reported level 2"),
        ("replace 1 2", "node 2 is a member of group 0 already"),
        ("replace 9 4", "expected a node of the cluster"),
        ("remove 2 4", "node 4 is the last member"),
        ("leave 0", "there is no group 0"),
    ],
)
def test_refused_membership_command_leaves_the_slot_map_unchanged(command: str, reason: str) -> None:
    meta = upgraded("1,2,3 4")
    before = meta.map
    with pytest.raises(RefusedError, match=reason):
        give(meta, f"0 {command}")
    assert meta.map == before


def test_leaders_are_spread_over_the_nodes() -> None:
    assert spread_leaders(upgraded("1,2,3 1,2,3 1 1,2,3 1,2,3").map) == {3: 1, 1: 2, 2: 3, 4: 1, 5: 2, 0: 3}


def test_slot_map_version_jumps_ahead_once_per_backup_restore_from_feature_level_3_on() -> None:
    meta = upgraded("1,2,3")
    with pytest.raises(RefusedError, match="expected VERSION"):
        give(meta, "0 begin first 1000")
    meta.apply([Request(1, 1, LEVELS.request(3))])
    assert b"origin" not in meta.map.encode()
    commands = ("first 1000", "first 2000", "second 5")
    assert [give(meta, f"0 begin {words}") for words in commands] == [1001, 1001, 1002]
    assert ClusterMap.decode(meta.map.encode()) == meta.map
    with pytest.raises(ValueError, match="only the leader"):
        check_command(b"0 begin third 3000")


def test_node_cannot_be_added_to_a_group_until_it_reports_support_for_the_clusters_feature_level() -> None:
    meta = upgraded("1,2,3")
    meta.apply([Request(1, 1, LEVELS.request(3))])
    with pytest.raises(RefusedError, match="node 4 has not reported level 3"):
        give(meta, "0 add 1 4")
    give(meta, "0 node 4 host:1 host:2 3")
    give(meta, "0 add 1 4")
    assert meta.map.groups[1].nodes == (1, 2, 3, 4)
