"""`pyraft status --check` and readiness when members differ from the founders list, or states diverge."""

import asyncio
from dataclasses import replace

import pytest
from shops import Shop
from test_replica_lifecycle import APP, QUICK, founded, ready, virtual

from pyraft.admin import Health
from pyraft.admin.state import describe
from pyraft.admin.status import summarize
from pyraft.host import GroupOptions
from pyraft.service import Service, State, command
from tests.simulators.deployment.cluster import Replicas

pytestmark = pytest.mark.slow


async def check(*replicas) -> str:
    """Return what `pyraft status --check` says."""
    states = {}
    for one in replicas:
        node = one.node
        states[str(one.number)] = await one.run(describe(node.host, (), node.why_not_ready, "", node.settings.listed))
    return "\n".join(summarize(states, [], {}).problems)


async def roll(cluster, *numbers):
    for number in numbers:
        cluster[number].kill()
        await cluster[number].restart()
        await ready(cluster, [cluster[number]])
    await asyncio.sleep(2)


@virtual
async def test_status_check_fails_for_a_voter_missing_from_the_founders_list_until_the_voter_is_removed():
    cluster = await founded(4)
    await asyncio.sleep(2)
    assert await check(*cluster) == ""
    cluster.set_list(3)
    await roll(cluster, 1)
    assert "the nodes have different lists of voters" in await check(*cluster)
    await roll(cluster, 2, 3, 4)
    last = cluster[4]
    assert (await check(*cluster)).splitlines() == [
        f"group service: node {last.id} at {last.node.host.address} votes, and the list omits it: list it, or run "
        f"`pyraft remove {last.id}`"
    ]
    await ready(cluster)
    cluster.scale_down()
    await asyncio.sleep(3)
    assert f"`pyraft remove {last.id}`" in await check(*cluster)
    await cluster[1].run(cluster[1].node.group.change(remove=[last.id]))
    await asyncio.sleep(2)
    assert await check(*cluster) == ""


@virtual
async def test_status_check_fails_for_an_address_in_the_founders_list_until_a_voter_runs_there():
    cluster = await founded()
    cluster.set_list(4)
    await roll(cluster, 1, 2, 3)
    await ready(cluster)
    fourth = cluster.scale_up()
    assert f"{fourth.settings.advertise} is listed, and no voter of this cluster is there" in await check(cluster[1])
    await cluster.start()
    await ready(cluster)
    await asyncio.sleep(2)
    assert await check(*cluster) == ""


@virtual
async def test_status_check_fails_for_a_learner_outside_the_founders_list_only_while_the_learner_is_down():
    cluster = await founded()
    learner = cluster.scale_up()
    await cluster.start()
    await ready(cluster)
    await asyncio.sleep(2)
    assert await check(*cluster) == ""
    cluster.scale_down()
    await asyncio.sleep(3)
    assert f"is a learner that is away: start it, or run `pyraft remove {learner.id}`" in await check(*cluster)


@virtual
async def test_status_check_fails_on_both_clusters_if_one_founders_list_spans_two_clusters():
    cluster = await founded()
    lost, settings = cluster[3].id, cluster[3].settings
    cluster[1].kill()  # A replica founds nothing while one with data calls it.
    cluster[2].kill()
    cluster[3].empty()
    cluster[3].settings = replace(settings, founders=[settings.advertise])
    await cluster[3].restart()
    await ready(cluster, [cluster[3]])
    cluster[3].settings = settings
    cluster[3].kill()
    for one in cluster:
        await one.restart()
    await asyncio.sleep(5)
    assert f"node {lost} is down" in await check(cluster[1], cluster[2])
    assert f"{cluster[1].settings.advertise} is listed, and no voter of this cluster" in await check(cluster[3])


@virtual
async def test_a_replacement_without_space_for_the_snapshot_advises_a_larger_volume(monkeypatch):
    cluster = Replicas(APP, 3, GroupOptions(election_ticks=5, snapshot_entries=5, catch_up_entries=1))
    await cluster.start()
    await ready(cluster)
    for _ in range(20):
        await cluster[1].call(Shop.add, "tea", 1)
    await asyncio.sleep(1)
    cluster[3].empty()
    with monkeypatch.context() as patch:
        patch.setattr(cluster[3]._vm.disk.files, "free", lambda: 0)
        await cluster[3].restart()
        await asyncio.sleep(10)
        assert "give its volume more space" in cluster[3].node.why_not_ready
    await ready(cluster, seconds=60)


@virtual
async def test_a_follower_whose_volume_was_rolled_back_reports_lost_entries():
    cluster = await founded()
    follower = next(one for one in cluster if one.node.group.leader != one.id)
    await asyncio.sleep(1)
    older = follower._vm.disk.copy()
    await follower.call(Shop.add, "tea", 1)
    await asyncio.sleep(1)
    follower.mount(older)
    await follower.restart()
    await asyncio.sleep(5)
    assert "it has lost entries that it had acknowledged" in follower.node.why_not_ready
    follower.empty()
    await follower.restart()
    await ready(cluster)


class Tally(State):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


def tally(**members) -> Service:
    """Return the program with these further members."""
    return Service(type("Tally", (Tally,), members))


@virtual
async def test_a_diverged_replica_is_unready_until_its_volume_is_emptied():
    cluster = Replicas(tally(), 3, QUICK)
    await cluster.start()
    await ready(cluster)
    await cluster[1].call(Tally.add)
    await asyncio.sleep(1)
    cluster[3].node.state(Tally).total += 1
    await asyncio.sleep(7)
    assert [bool(await one.run(Health(one.node.host).problem())) for one in cluster] == [False, False, True]
    cluster[3].empty()
    await cluster[3].restart()
    await ready(cluster)
    await asyncio.sleep(7)
    assert await check(*cluster) == ""


@pytest.mark.parametrize(
    "added",
    [{"digest": lambda state: bytes([state.total])}, {"__annotations__": {"note": str}, "note": ""}],
    ids=["digest", "field"],
)
@virtual
async def test_status_check_reports_no_divergence_while_a_rollout_adds_a_digest_method_or_a_state_field(added):
    cluster = Replicas(tally(), 3, QUICK)
    await cluster.start()
    await ready(cluster)
    await cluster[3].restart(tally(**added))
    await cluster[1].call(Tally.add)
    await asyncio.sleep(7)
    assert await check(*cluster) == ""


def digest_of_one_byte(state):
    return bytes([state.total])


def digest_as_text(state):
    return str(state.total).encode()


@virtual
async def test_after_a_digest_change_divergence_is_reported_only_among_updated_replicas():
    cluster = Replicas(tally(digest=digest_of_one_byte), 3, QUICK)
    await cluster.start()
    await ready(cluster)
    await cluster[3].restart(tally(digest=digest_as_text))
    await cluster[1].call(Tally.add)
    await asyncio.sleep(7)
    assert await check(*cluster) == ""
    await cluster[2].restart(tally(digest=digest_as_text))
    await ready(cluster)
    await cluster[1].call(Tally.add)
    await asyncio.sleep(1)
    cluster[3].node.state(Tally).total += 1
    await cluster[1].call(Tally.add)
    await asyncio.sleep(7)
    assert "differ" in await check(*cluster)
    cluster[3].node.state(Tally).total -= 1
    await cluster[1].call(Tally.add)
    await asyncio.sleep(7)
    assert await check(*cluster) == ""


@pytest.mark.parametrize("inherits", [False, True])
@virtual
async def test_status_check_reports_no_divergence_while_a_rollout_adds_a_field_that_a_custom_digest_reads(inherits):
    def digest(state):
        return f"{state.total} {getattr(state, 'note', None)}".encode()

    def program(**fields):
        base = type("Base", (Tally,), fields if inherits else {})
        return Service(type("Tally", (base,), {"digest": digest} | ({} if inherits else fields)))

    cluster = Replicas(program(), 3, QUICK)
    await cluster.start()
    await ready(cluster)
    await cluster[3].restart(program(__annotations__={"note": str}, note=""))
    await cluster[1].call(Tally.add)
    await asyncio.sleep(7)
    assert await check(*cluster) == ""
