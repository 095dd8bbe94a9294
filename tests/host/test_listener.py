"""`Listener`: the events that an application gets from its group, and their order."""

from __future__ import annotations

import asyncio

import pytest
from host_cluster import Events
from virtual_cluster import Cluster, simulate
from virtual_hosts import address

from pyraft.host.machine import Listener
from pyraft.host.membership import Members
from pyraft.host.options import GroupOptions

FEW = GroupOptions(snapshot_entries=20, catch_up_entries=5, slow_follower_bytes=0)


def heard(events: Events) -> list[tuple[object, ...]]:
    """Return and forget what was heard; of members only who they are."""
    told, events.heard = events.heard, []
    return [("members", sorted(one[-1].ids)) if isinstance(one[-1], Members) else one for one in told]


def test_elections_and_transfers_are_reported_to_the_listener_of_every_node() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader = await cluster.leader()
        await leader.group.propose(b"x")
        await cluster.until_equal()
        term = leader.group.term
        for node in cluster.nodes.values():
            joined = 3 * [("members", [1, 2, 3])]  # one for each founder
            led = [("leader_started", term)] if node is leader else []
            followed = [] if node is leader else [("following_started", leader.id, term)]
            told = heard(node.events)
            assert [one for one in told if one[0] == "members"] == joined
            assert [one for one in told if one[0] != "members"] == [*followed, *led]
        new_id = await leader.group.transfer()
        new = cluster.nodes[new_id]
        await new.group.propose(b"y")
        await cluster.until_equal()
        for node in cluster.nodes.values():
            expected: list[tuple[object, ...]] = [
                ("leader_stopped", term) if node is leader else ("following_stopped", leader.id)
            ]
            expected.append(("leader_started", term + 1) if node is new else ("following_started", new_id, term + 1))
            assert heard(node.events) == expected
        cluster.cut = {new_id}
        await cluster.until(lambda: new.group.leader == 0)
        assert heard(new.events) == [("leader_stopped", term + 1)]
        await cluster.end()

    simulate(scenario())


def test_leader_started_is_called_only_after_a_new_leader_has_applied_all_earlier_commits() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        old = await cluster.leader()
        await old.group.propose(b"x")
        seen: list[int] = []
        for node in cluster.nodes.values():
            node.events.leader_started = lambda _, node=node: seen.append(len(node.notebook.lines))  # type: ignore[method-assign, misc]
        await asyncio.gather(*(old.group.propose(b"%d" % number) for number in range(50)))
        await cluster.crash(old.id)
        await (await cluster.leader()).group.read()
        assert seen == [51]
        await cluster.end()

    simulate(scenario())


def test_removal_is_reported_to_the_listeners_of_the_removed_node_and_of_the_remaining_members() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        gone, leader = await cluster.follower(), await cluster.leader()
        for node in cluster.nodes.values():
            heard(node.events)
        await leader.group.change(remove=[gone.id])
        await cluster.until(lambda: gone.group.is_removed)
        rest = sorted({1, 2, 3} - {gone.id})
        for id in rest:
            await cluster.nodes[id].group.read()
        for node in cluster.nodes.values():
            assert heard(node.events) == [("members", [1, 2, 3]), ("members", rest)]  # the goal is set, and reached
        await cluster.end()

    simulate(scenario())


@pytest.mark.slow
def test_listener_is_told_of_made_and_installed_snapshots_and_once_of_closing() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        follower, leader = await cluster.follower(), await cluster.leader()
        index = await follower.group.snapshot()
        assert heard(follower.events)[-1] == ("snapshot_made", index)
        await cluster.crash(follower.id)
        for _ in range(60):
            await leader.group.propose(b"x")
        follower = await cluster.start(follower.id)
        await cluster.until_equal()
        events = heard(follower.events)
        assert events[0] == ("members", [1, 2, 3])  # from its own snapshot
        assert events[-1] == ("snapshot_installed", follower.disk.stored.snapshot().metadata.index)
        for node, last in (
            (follower, ("following_stopped", leader.id)),
            (leader, ("leader_stopped", leader.group.term)),
        ):
            heard(node.events)
            await node.group.close()
            await node.group.close()
            assert heard(node.events) == [last, ("closed",)]
        await cluster.end()

    simulate(scenario())


def test_members_that_arrive_in_a_snapshot_are_reported() -> None:
    async def scenario() -> None:
        cluster = await Cluster.open(options=FEW)
        follower, leader = await cluster.follower(), await cluster.leader()
        await cluster.crash(follower.id)
        await leader.group.change(learners={4: address(4)})
        for _ in range(60):
            await leader.group.propose(b"x")
        follower = await cluster.start(follower.id)
        await cluster.until(lambda: 4 in follower.group.members.ids)
        events = heard(follower.events)
        installed = [one[0] for one in events].index("snapshot_installed")
        assert events[installed - 1] == ("members", [1, 2, 3, 4])
        await cluster.end()

    simulate(scenario())


def test_an_exception_of_a_listener_is_logged_and_changes_nothing(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        cluster = await Cluster.open()
        leader = await cluster.leader()

        def fail(members: Members) -> None:
            raise RuntimeError(f"{len(members.ids)} are too many")

        leader.events.members_changed = fail  # type: ignore[method-assign]
        await leader.group.change(learners={4: address(4)})
        assert await leader.group.propose(b"x") == b"1"
        assert not leader.failure.done()
        await cluster.end()

    simulate(scenario())
    assert "the listener failed at members_changed" in caplog.text
    assert "4 are too many" in caplog.text


def test_base_listener_has_a_default_for_every_event() -> None:
    listener = Listener()
    listener.leader_started(1)
    listener.leader_stopped(1)
    listener.following_started(1, 1)
    listener.following_stopped(1)
    listener.members_changed(Members())
    listener.snapshot_made(1)
    listener.snapshot_installed(1)
    listener.failed(ValueError())
    listener.closed()
