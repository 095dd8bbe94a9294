"""A removal is refused before it is proposed, unless a quorum of the remaining voters stores writes."""

import asyncio

import pytest
from virtual_cluster import NAME, play
from virtual_hosts import address

from pyraft.host import ChangeRefusedError, GroupOptions, NotServedError

pytestmark = pytest.mark.slow

REQUEST_SECONDS = GroupOptions().request_seconds


def refused_for(ids):
    return pytest.raises(ChangeRefusedError, match=f"no quorum without node {ids}, which .* repair or remove")


@pytest.mark.parametrize(
    "change", [{"remove": [2]}, {"remove": [1]}, {"learners": {2: ""}}, {"remove": [2], "learners": {4: address(4)}}]
)
@pytest.mark.parametrize("wait", [True, False])
def test_leader_refuses_to_depend_on_a_hung_disk_and_leaves_nothing_pending(change, wait):
    async def scenario(cluster, leader, _, broken):
        broken.disk.is_stuck = True
        before, began = leader.group.members, cluster.hosts.loop.time()
        with refused_for(3):
            await leader.group.change(**change, wait=wait)
        assert cluster.hosts.loop.time() - began == pytest.approx(REQUEST_SECONDS, abs=0.3)
        assert leader.group.members == before
        assert (await leader.group.change(remove=[3])).voters == {1, 2}

    play(scenario)


def test_follower_refuses_while_a_voter_announces_a_hung_disk():
    async def scenario(_, leader, follower, broken):
        broken.disk.is_stuck = True
        await leader.group.propose(b"hangs")
        await asyncio.sleep(REQUEST_SECONDS + 1)
        with refused_for(3):
            await follower.group.change(remove=[1])
        broken.disk.is_stuck = False
        assert (await follower.group.change(remove=[1])).voters == {2, 3}

    play(scenario)


@pytest.mark.parametrize("asked", [1, 2])
def test_voter_that_has_closed_the_group_does_not_count(asked):
    async def scenario(cluster, *nodes):
        await cluster.hosts.on(3, nodes[2].host.close_group(NAME))
        with refused_for(3):
            await cluster.nodes[asked].group.change(remove=[3 - asked])

    play(scenario)


def test_dead_and_hung_voters_add_up_and_a_quorum_of_the_rest_is_enough():
    async def scenario(cluster, leader, follower, _, broken, dead):
        await cluster.crash(dead.id)
        broken.disk.is_stuck = True
        await leader.group.propose(b"hangs")
        await asyncio.sleep(20)
        with pytest.raises(ChangeRefusedError, match="start or remove node 5 first"):
            await follower.group.change(remove=[1, 3, 4])
        with refused_for("4, 5"):
            await follower.group.change(remove=[3])
        assert (await follower.group.change(remove=[3, 5])).voters == {1, 2, 4}

    play(scenario, 5)


@pytest.mark.parametrize("asked", [1, 2])
def test_slow_voter_counts(asked):
    async def scenario(cluster, leader, _, slow):
        slow.disk.seconds = 2.2
        await leader.group.propose(b"slow")
        await cluster.until(slow.group.why_unfit)
        await cluster.nodes[asked].group.change(remove=[2], wait=False)
        await cluster.until(lambda: leader.group.members.voters == {1, 3})

    play(scenario)


@pytest.mark.parametrize(
    ("change", "voters"),
    [
        ({"remove": [2], "force": True}, {1, 3}),
        ({"remove": [1, 2]}, {3}),
        ({"remove": [2], "add": {4: address(4)}}, {1, 3, 4}),
    ],
)
def test_check_is_skipped_by_force_and_for_changes_that_wait_by_themselves(change, voters):
    async def scenario(_, leader, __, broken):
        broken.disk.is_stuck = True
        assert (await leader.group.change(**change, wait=False)).goal.voters == voters

    play(scenario)


def test_removal_whose_check_cannot_commit_never_happens():
    async def scenario(_, leader, second, third):
        second.disk.is_stuck = third.disk.is_stuck = True
        with pytest.raises(NotServedError) as raised:
            await leader.group.change(remove=[2])
        assert not raised.value.may_still_happen
        second.disk.is_stuck = third.disk.is_stuck = False
        await asyncio.sleep(10)
        assert (leader.group.members.voters, leader.group.members.goal) == ({1, 2, 3}, None)

    play(scenario)


@pytest.mark.parametrize("recovers", [False, True])
def test_leader_that_is_deposed_during_the_check_waits_for_the_voters_announcement(recovers):
    async def scenario(cluster, leader, _, broken):
        broken.disk.is_stuck = True
        removal = cluster.watch(leader.group.change(remove=[2]))
        await asyncio.sleep(1)
        await leader.group.transfer(2)
        if recovers:
            broken.disk.is_stuck = False
            assert (await removal).voters == {1, 3}
        else:
            with refused_for(3):
                await removal

    play(scenario)


@pytest.mark.parametrize("other_removal", [[4, 5], [2, 5]])
def test_check_starts_over_if_another_change_chooses_other_voters(other_removal):
    async def scenario(cluster, leader, *others):
        others[2].disk.is_stuck = others[3].disk.is_stuck = True
        removal = cluster.watch(leader.group.change(remove=[3]))
        await asyncio.sleep(1)
        await leader.group.change(remove=other_removal)
        if 4 not in other_removal:
            with refused_for(4):
                await removal
        else:
            assert (await removal).voters == {1, 2}

    play(scenario, 5)


def test_frequent_changes_of_priority_do_not_starve_a_slow_check():
    async def scenario(cluster, leader, _, slow):
        slow.disk.seconds = 0.3
        removal = cluster.watch(leader.group.change(remove=[2], wait=False))
        for priority in range(1, 10):
            await asyncio.sleep(0.2)
            await leader.group.change(priorities={1: priority}, wait=False)
        assert removal.result().goal.voters == {1, 3}

    play(scenario)


@pytest.mark.parametrize("closes", [False, True])
def test_check_that_is_cancelled_or_whose_group_closes_changes_nothing(closes):
    async def scenario(cluster, leader, follower, broken):
        broken.disk.is_stuck = True
        removal = cluster.watch(leader.group.change(remove=[2]))
        await asyncio.sleep(1)
        if closes:
            await cluster.hosts.on(1, leader.host.close_group(NAME))
            await asyncio.sleep(0.2)
            assert not removal.exception().may_still_happen
        removal.cancel()
        broken.disk.is_stuck = False
        await asyncio.sleep(10)
        assert (follower.group.members.voters, follower.group.members.goal) == ({1, 2, 3}, None)

    play(scenario)
