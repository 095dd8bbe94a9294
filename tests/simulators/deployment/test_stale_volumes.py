"""An old copy of the founder's volume undoes the promotion of the other voters, which is why it is exempt from T3.

A replica that has applied its own promotion sees a majority of the list, and proposes that the state begins. The copy
is the only voter in its own log, so it leads and commits that proposal alone. The proposal takes effect if the copy
has meanwhile opened a session with the number that the proposer got in the lost part of the log.
"""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from pyraft.host import GroupOptions
from pyraft.service import NotServedError, Service
from rafttest.service import run
from tests.simulators.deployment.checker import Checker
from tests.simulators.deployment.cluster import Replicas
from tests.simulators.deployment.invariants import Exemption
from tests.simulators.deployment.stale_volumes import Copies
from tests.simulators.deployment.workload import Load, Numbers


async def first_write_after_a_restart(*, mounts_copy, judge_knows):
    """Restart the founder between the first promotion and the first answer. Return the judge, and the voters."""
    cluster = Replicas(Service(Numbers), 3, GroupOptions(election_ticks=5, request_seconds=2.0))
    checker = Checker(is_careless=True)
    cluster.wrote = partial(checker.see_write, cluster)
    copies, load = Copies(cluster, checker), Load(cluster, checker)
    founder, second, third = cluster.all

    async def as_soon_as(condition):
        while not condition():  # `cluster.until` looks too seldom for these short states.
            await asyncio.sleep(0.0005)

    for replica in cluster.all:
        checker.see_start(replica)
    await cluster.start()
    await as_soon_as(lambda: founder.cluster_id)
    third.kill()
    await as_soon_as(lambda: second.id in founder.node.group.members.learners)
    copy = copies.take(founder)
    await as_soon_as(lambda: second.id in second.node.group.members.voters)
    assert not founder.node.machine.cluster, "the state must not have begun yet"
    if mounts_copy:
        founder.mount(copy)
    if judge_knows:
        copies.see_start(founder)
    second.pause()
    await founder.restart()
    learner = cluster.scale_up()  # The founder opens a session to add it.
    checker.see_start(learner)
    await learner.restart()
    await asyncio.sleep(1.5)
    second.resume()
    with suppress(NotServedError):
        await load.write(second)
    await load.write(learner)
    voters = founder.node.group.members.voters
    for replica in cluster.all:
        replica.kill()
    return checker, voters


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_checker_allows_a_bootstrap_node_to_serve_as_sole_voter_from_a_known_stale_copy_of_its_disk(seed):
    checker, voters = run(first_write_after_a_restart(mounts_copy=True, judge_knows=True), seed=seed)
    assert len(voters) == 1
    assert checker.counts[Exemption.OLD_COPY.point] == 1
    assert checker.violation is None


@pytest.mark.slow
def test_checker_reports_a_bootstrap_node_serving_as_sole_voter_if_not_told_that_its_disk_is_stale():
    checker, _ = run(first_write_after_a_restart(mounts_copy=True, judge_knows=False))
    assert checker.violation.invariant == "T3"


@pytest.mark.slow
def test_bootstrap_node_restarted_on_its_up_to_date_disk_serves_writes_only_with_a_majority():
    checker, voters = run(first_write_after_a_restart(mounts_copy=False, judge_knows=True))
    assert len(voters) == 2
    assert checker.counts[Exemption.OLD_COPY.point] == 0
    assert checker.violation is None
