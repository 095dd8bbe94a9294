"""The example at a change of leader, and with learners. Its nodes run in the simulator, in virtual time."""

import asyncio
from collections import Counter

import pytest

from examples.own_loop.members import ChangeRefusedError
from examples.own_loop.pending import Repeat, Requests, UnavailableError
from examples.own_loop.store import Store
from examples.own_loop.test_simulation import Simulated
from pyraft import DropReason, ProposalDroppedError
from rafttest.loop_sim import run
from rafttest.loop_sim.clients import ask
from rafttest.loop_sim.cluster import address_of
from rafttest.loop_sim.options import FAULT_SHARES
from rafttest.loop_sim.scenario import Scenario
from rafttest.virtual.loop import VirtualLoop

pytestmark = pytest.mark.slow


class Group:
    """The simulator's cluster, for a test to use in place of the random faults."""

    def __init__(self, sim, cluster):
        self.sim = sim
        self.cluster = cluster

    def node(self, id):
        return self.cluster.running[id].handle

    @property
    def leader(self):
        return self.cluster.leader().id

    @property
    def followers(self):
        return [id for id in self.cluster.members() if id != self.leader]

    def kill(self, id):
        """Kill a node, and keep it from the others when it restarts."""
        self.sim.network.cut |= {pair for other in range(1, 9) for pair in ((id, other), (other, id))}
        self.cluster.machines[id].kill()

    async def timed(self, id, request):
        """Return how long a request at a node took, and its result or its error."""

        async def with_errors(node):
            try:
                return await request(node)
            except (UnavailableError, ChangeRefusedError) as error:
                return error.args if isinstance(error, UnavailableError) else str(error)

        begin = self.sim.loop.now
        outcome = await ask(self.cluster.running[id], with_errors, 30)
        assert outcome.is_answered
        return self.sim.loop.now - begin, outcome.result


MAY_STILL_HAPPEN = (True,)
HAS_NO_EFFECT = (False,)


@pytest.fixture
def play(monkeypatch):
    def play(scenario, size=3, seed=1):
        async def start_and_play(self):
            self._sim.has_faults = False
            for _ in range(size):
                self._cluster.add_machine()
            await asyncio.sleep(5)
            await scenario(Group(self._sim, self._cluster))
            self._sim.report.end()

        monkeypatch.setattr(Scenario, "play", start_and_play)
        result = run(seed, program=Simulated(), size=size, without=FAULT_SHARES, pages=None)
        assert result, "".join(result.last_events)

    return play


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_write_with_a_request_id_succeeds_after_the_leader_is_killed(play, seed):
    async def scenario(group):
        follower = group.followers[0]
        group.kill(group.leader)
        seconds, result = await group.timed(follower, lambda node: node.put(b"key", b"value", b"id"))
        assert result is None
        assert seconds < 3
        assert group.node(follower).store.values == {b"key": b"value"}

    play(scenario, seed=seed)


def test_write_without_a_request_id_fails_on_leader_change_and_is_not_retried(play):
    async def scenario(group):
        follower = group.followers[0]
        group.kill(group.leader)
        seconds, result = await group.timed(follower, lambda node: node.put(b"key", b"value"))
        assert result == MAY_STILL_HAPPEN
        assert seconds < 3
        await asyncio.sleep(10)
        assert (await group.timed(follower, lambda node: node.get(b"key")))[1] is None

    play(scenario)


@pytest.mark.parametrize("size", [2, 3, 5])
def test_first_write_after_the_removal_of_the_leader_waits_for_the_election(play, size):
    async def scenario(group):
        leader, follower = group.leader, group.followers[0]
        for request in (lambda node: node.remove_member(leader), lambda node: node.put(b"key", b"value")):
            assert (await group.timed(follower, request))[1] is None
        assert group.node(follower).store.values == {b"key": b"value"}

    play(scenario, size=size)


@pytest.mark.parametrize("request_id", [b"", b"id"])
def test_write_is_known_to_have_no_effect_if_a_removed_leader_gets_no_successor(play, request_id):
    async def scenario(group):
        leader, (follower, other) = group.leader, group.followers
        await group.timed(follower, lambda node: node.remove_member(leader))
        group.kill(other)
        assert (await group.timed(follower, lambda node: node.put(b"key", b"value", request_id)))[1] == HAS_NO_EFFECT

    play(scenario)


def test_write_times_out_after_five_seconds_if_no_leader_is_elected(play):
    async def scenario(group):
        follower, other = group.followers
        for id in (group.leader, other):
            group.kill(id)
        seconds, result = await group.timed(follower, lambda node: node.put(b"key", b"value", b"id"))
        assert result == MAY_STILL_HAPPEN
        assert seconds == pytest.approx(5, abs=0.01)

    play(scenario)


@pytest.mark.parametrize(
    ("repeat", "reason"), [(Repeat.FOR_NEW_LEADER, "no quorum has answered"), (Repeat.NEVER, "the leader has changed")]
)
def test_accepted_write_that_fails_after_a_leader_change_reports_an_unknown_outcome(repeat, reason):
    async def scenario():
        requests = Requests(wake_loop=lambda: None, current_term=lambda: 1)
        accepted = []

        def accept_once(tag):
            if accepted:
                raise ProposalDroppedError(DropReason.NO_LEADER)
            accepted.append(tag)

        asyncio.get_running_loop().call_later(0.05, requests.note_applied, 2)
        with pytest.raises(UnavailableError, match=reason) as failure:
            await requests.run(accept_once, repeat)
        assert failure.value.may_still_happen

    loop = VirtualLoop(lambda: 0.0)
    loop.run_until_complete(scenario())
    loop.end()


@pytest.mark.parametrize("paused", [0, 1])
def test_stopping_leader_transfers_leadership_to_a_responsive_voter_instead_of_a_paused_one(play, paused):
    async def scenario(group):
        leader, silent, other = group.leader, group.followers[paused], group.followers[1 - paused]
        group.cluster.machines[silent].pause()
        await asyncio.sleep(2.5)
        group.cluster.running[leader].stop()
        await asyncio.sleep(0.5)
        assert group.leader == other

    play(scenario)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_stopping_leader_transfers_leadership_within_an_election_timeout(play, seed):
    async def scenario(group):
        leader, follower = group.leader, group.followers[0]
        group.cluster.running[leader].stop()
        seconds, result = await group.timed(follower, lambda node: node.put(b"key", b"value", b"id"))
        assert result is None
        assert seconds < 0.9, "less than an election timeout"
        assert group.leader != leader

    play(scenario, seed=seed)


def test_leader_shuts_down_promptly_when_all_followers_have_stopped(play):
    async def scenario(group):
        leader = group.cluster.running[group.leader]
        for id in group.followers:
            group.cluster.machines[id].on_death = lambda: None  # It is not restarted.
            group.cluster.running[id].stop()
        await asyncio.sleep(0.01)
        leader.stop()
        await asyncio.sleep(0.5)
        assert not leader.process.is_alive

    play(scenario)


def test_member_that_never_starts_does_not_block_writes_and_can_be_removed(play):
    async def scenario(group):
        leader = group.leader
        group.kill(group.followers[0])
        for request in (
            lambda node: node.add_member(4, address_of(4)),
            lambda node: node.put(b"key", b"value"),
            lambda node: node.remove_member(4),
        ):
            seconds, result = await group.timed(leader, request)
            assert (seconds < 1, result) == (True, None)

    play(scenario)


def test_learner_is_promoted_within_two_seconds_under_continuous_writes(play):
    async def keep_writing(node):
        while node.learners:
            await node.put(b"key", b"value")
            await asyncio.sleep(0.001)

    async def scenario(group):
        id = group.cluster.add_machine()
        await group.timed(1, lambda node: node.add_member(id, address_of(id)))
        assert list(group.node(1).learners) == [id]
        assert (await group.timed(1, keep_writing))[0] < 2

    play(scenario, size=1)


def test_replacing_the_only_member_keeps_the_data(play):
    async def scenario(group):
        await group.timed(1, lambda node: node.put(b"key", b"value"))
        await group.timed(1, lambda node: node.add_member(2, address_of(2)))
        removal = asyncio.ensure_future(group.timed(1, lambda node: node.remove_member(1)))
        await asyncio.sleep(2)
        group.cluster.add_machine()
        assert (await removal)[1] is None
        assert (await group.timed(2, lambda node: node.get(b"key")))[1] == b"value"

    play(scenario, size=1)


def test_removing_the_last_voter_is_refused_after_five_seconds(play):
    async def scenario(group):
        await group.timed(1, lambda node: node.add_member(2, address_of(2)))
        seconds, result = await group.timed(1, lambda node: node.remove_member(1))
        assert (seconds, result) == (pytest.approx(5, abs=0.01), "node 1 is the last voter")

    play(scenario, size=1)


def test_no_write_without_a_request_id_is_applied_twice_under_faults(monkeypatch):
    class WithoutIds(Simulated):
        retries = False

        async def call(self, node, call):
            return await (node.put(call.key, call.value) if hasattr(call, "value") else node.get(call.key))

    def apply(store, commands):
        store.counts = getattr(store, "counts", Counter()) + Counter(commands)
        assert max(store.counts.values()) == 1
        return real_apply(store, commands)

    real_apply = Store.apply
    monkeypatch.setattr(Store, "apply", apply)
    monkeypatch.setattr(WithoutIds, "state", lambda _, node: node.store.values)
    result = run(1, program=WithoutIds(), pages=None)
    assert result, str(result)
