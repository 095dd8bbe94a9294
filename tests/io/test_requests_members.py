"""The membership changes of `Requests`, its promotion of learners, and its hand-over."""

import asyncio

import pytest
from msgspec import msgpack
from request_nodes import AT_ONCE, address_of, in_virtual_time, play
from waiting import until

from pyraft import Peer
from pyraft.io import ChangeRefusedError, NotServedError, Requests
from raftpb import EntryType, decode_conf_change

pytestmark = pytest.mark.slow


def addresses(*ids):
    return {id: address_of(id) for id in ids}


@in_virtual_time
async def test_new_member_is_a_learner_until_it_has_caught_up_from_a_snapshot(nodes):
    await nodes.found(2)
    nodes[1].snapshot_every = 1
    await nodes[1].requests.write("a")
    await nodes[2].requests.add_member(3, address_of(3))
    await asyncio.sleep(3)
    assert nodes[1].requests.learners == {3}
    await nodes.start(3)
    await until(lambda: nodes[3].commands and not nodes[3].requests.learners, seconds=3)
    assert (nodes[3].entries, nodes[3].requests.members) == ([], addresses(1, 2, 3))
    assert list(nodes[1].node.status().config.conf_state().voters) == [1, 2, 3]


@pytest.mark.parametrize("case", [(0.35, True), (0.7, False)], ids=["near", "too far"])
@in_virtual_time
async def test_learner_is_promoted_under_writes_only_if_it_is_at_most_a_second_behind(nodes, case):
    one_way_seconds, is_promoted = case
    await nodes.found(1)
    nodes.network.link_seconds[2] = one_way_seconds
    await nodes.start(2)
    await nodes[1].requests.add_member(2, address_of(2))
    for _ in range(200):
        await nodes[1].requests.write("a")
        await asyncio.sleep(0.1)
        if not nodes[1].requests.learners:
            break
    assert nodes[2].commands
    assert (not nodes[1].requests.learners) == is_promoted


@in_virtual_time
async def test_restart_from_a_snapshot_keeps_the_addresses_the_learners_and_the_removed_ids(nodes):
    await nodes.found(1)
    nodes[1].snapshot_every = 1
    for id in (2, 3):
        await nodes[1].requests.add_member(id, address_of(id))
    await nodes[1].requests.remove_member(2)
    await nodes.stop(1)
    requests = (await nodes.start(1)).requests
    assert (requests.members, requests.learners) == (addresses(1, 3), {3})
    with pytest.raises(ChangeRefusedError, match="was removed"):
        await requests.add_member(2, address_of(2))
    await nodes.start(3)
    await until(lambda: not requests.learners)


@in_virtual_time
async def test_change_that_does_not_fit_is_refused_and_a_repeated_one_succeeds_without_an_entry(nodes):
    await nodes.found(1)
    requests = nodes[1].requests
    await requests.add_member(2, address_of(2))
    await requests.remove_member(2)
    before = nodes[1].storage.last_index()
    await requests.add_member(1, address_of(1))
    await requests.remove_member(2)
    for words, call in {
        "already a member": requests.add_member(1, address_of(5)),
        "another member": requests.add_member(5, address_of(1)),
        "was removed": requests.add_member(2, address_of(2)),
        "not a member": requests.remove_member(5),
        "last member": requests.remove_member(1),
    }.items():
        with pytest.raises(ChangeRefusedError, match=words):
            await asyncio.wait_for(call, AT_ONCE)
    assert nodes[1].storage.last_index() == before


@in_virtual_time
async def test_of_two_concurrent_additions_at_one_address_one_is_refused_at_once(nodes):
    await nodes.found(3)
    calls = [nodes[id].requests.add_member(id + 2, address_of(9)) for id in (2, 3)]
    outcomes = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), 2 * AT_ONCE)
    assert {type(one) for one in outcomes} == {type(None), ChangeRefusedError}


@in_virtual_time
async def test_committed_change_that_another_has_overtaken_is_skipped_by_all(nodes):
    await nodes.found(3)
    nodes.network.link_seconds[3] = 0.2
    late = asyncio.ensure_future(nodes[3].requests.add_member(4, address_of(9)))
    await asyncio.sleep(0.5)  # Its read is answered, and its proposal is on the way.
    await nodes[1].requests.add_member(5, address_of(9))
    with pytest.raises(ChangeRefusedError, match="another member"):
        await late
    await asyncio.sleep(2)
    for node in nodes.values():
        assert (sorted(node.requests.members), node.requests.learners) == ([1, 2, 3, 5], {5})


@in_virtual_time
async def test_cancelled_change_is_not_proposed_again(nodes):
    await nodes.found(3)
    nodes.network.link_seconds[2] = 0.05
    call = asyncio.ensure_future(nodes[2].requests.add_member(4, address_of(4)))
    await asyncio.sleep(0.08)  # The answer to its read is on the way.
    nodes.network.cut |= {(2, 1), (3, 1)}
    await asyncio.sleep(0.1)
    call.cancel()
    await asyncio.sleep(8)
    assert nodes[2].leader in (2, 3)
    assert nodes[2].requests.members == addresses(1, 2, 3)


@in_virtual_time
async def test_removing_the_only_voter_waits_for_its_replacement_and_is_refused_without_one(nodes):
    await nodes.found(1, timeout=3)
    await nodes[1].requests.add_member(2, address_of(2))
    with pytest.raises(ChangeRefusedError, match="last voter"):
        await nodes[1].requests.remove_member(1)
    removal = asyncio.ensure_future(nodes[1].requests.remove_member(1))
    await asyncio.sleep(0.5)
    await nodes.start(2)
    await removal
    assert await nodes[2].requests.write("a", repeatable=True) == 0


@pytest.mark.parametrize("case", [1, 2], ids=["leader", "follower"])
@in_virtual_time
async def test_removed_node_ends_its_requests_at_once_also_after_a_restart(nodes, case):
    async def keep_reading():
        while True:
            await requests.read()

    await nodes.found(3)
    nodes[case].snapshot_every = 1
    requests = nodes[case].requests
    reading = asyncio.ensure_future(keep_reading())
    await asyncio.gather(requests.remove_member(case), requests.remove_member(case))
    await nodes.not_served(reading, AT_ONCE)
    for _ in range(2):
        assert requests.removed.is_set()
        for call in (requests.write("a"), requests.read(), requests.add_member(4, address_of(4))):
            error = await nodes.not_served(call, AT_ONCE)
            assert ("removed" in error.reason, error.may_still_happen) == (True, False)
        await requests.remove_member(case)
        await nodes.stop(case)
        requests = (await nodes.start(case)).requests


@in_virtual_time
async def test_write_after_the_removal_of_the_leader_waits_for_the_election(nodes):
    await nodes.found(3)
    await nodes[2].requests.remove_member(1)
    assert await nodes[2].requests.write("a") == 0


@in_virtual_time
async def test_initial_members_may_be_plain_peers(nodes):
    await nodes.found(2, bootstrap=[Peer(1), Peer(2)], known=addresses(1, 2))
    await nodes[2].requests.add_member(3, address_of(3))
    await nodes.start(3)
    await nodes[3].requests.write("a")
    assert nodes[3].requests.members == {1: "", 2: "", 3: address_of(3)}


@pytest.mark.parametrize("case", [2, 3])
@in_virtual_time
async def test_hand_over_skips_a_silent_voter(nodes, case):
    await nodes.found(3)
    nodes.cut_off(case)
    await asyncio.sleep(2.5)
    await asyncio.wait_for(nodes[1].requests.hand_over(), 0.3)
    await until(lambda: nodes[1].leader == 5 - case, seconds=AT_ONCE)


@in_virtual_time
async def test_hand_over_returns_at_once_on_a_follower_and_without_another_voter(nodes):
    await nodes.found(1)
    await nodes[1].requests.add_member(2, address_of(2))
    await nodes.start(2)
    await until(lambda: nodes[2].leader)
    for node in nodes.values():
        await asyncio.wait_for(node.requests.hand_over(), AT_ONCE)
    assert nodes[1].leader == 1


@pytest.mark.parametrize("size", [3, 31, 32, 255, 256, 1000])
def test_context_of_an_initial_member_is_a_pair_in_shortest_message_pack(size):
    address = ":1".rjust(size, "a")
    assert Requests.initial_members({1: address}) == [Peer(1, msgpack.encode((b"", address)))]


@pytest.mark.parametrize("case", [9, 31, 32, 255, 256])
@in_virtual_time
async def test_entries_are_pairs_in_message_pack_whose_addresses_come_back(nodes, case):
    await nodes.found(1, encode=msgpack.encode, decode=msgpack.decode)
    requests, storage, address = nodes[1].requests, nodes[1].storage, "127.0.0.1:1".rjust(case)
    await requests.write(["key", 1])
    await requests.add_member(2, address)
    assert requests.members[2] == address
    await requests.remove_member(2)
    entries = storage.entries(3, storage.last_index() + 1, 2**20)
    stored = [
        one.data if one.type is EntryType.EntryNormal else decode_conf_change(one.data).context for one in entries
    ]
    assert stored == [
        msgpack.encode((data[3:19], value)) for data, value in zip(stored, [[["key", 1]], address, None], strict=True)
    ]
    assert requests.export_members() == {"addresses": addresses(1), "removed": [2]}


@pytest.mark.parametrize("case", [1, 2], ids=["asked at the leader", "asked at a follower"])
@pytest.mark.parametrize("removed", [1, 2])
def test_live_voter_is_not_removed_beside_one_that_has_just_fallen_silent(tmp_path, monkeypatch, case, removed):
    async def scenario(nodes):
        await nodes.found(3)
        nodes.cut_off(3)
        with pytest.raises(ChangeRefusedError, match=r"\[3\] do not answer"):
            await nodes.on(case, nodes[case].requests.remove_member(removed))
        await nodes[case].requests.remove_member(3)
        assert await nodes[case].requests.write("a") == 0

    play(scenario, tmp_path, monkeypatch)


@pytest.mark.parametrize("case", [(3, None), (4, 4)], ids=["all run", "one of four is dead"])
@in_virtual_time
async def test_follower_removes_a_voter_at_once_if_a_quorum_remains(nodes, case):
    size, dead = case
    await nodes.found(size)
    if dead:
        nodes.cut_off(dead)
    await asyncio.wait_for(nodes.on(2, nodes[2].requests.remove_member(1)), 0.1)
    assert await nodes[2].requests.write("a") == 0


@in_virtual_time
async def test_of_two_concurrent_removals_only_one_happens_if_both_would_leave_no_quorum(nodes):
    await nodes.found(4)
    nodes.cut_off(4)
    results = await asyncio.gather(*map(nodes[1].requests.remove_member, (2, 3)), return_exceptions=True)
    assert [type(result) for result in results] == [type(None), NotServedError]
    assert await nodes[1].requests.write("a") == 0
