"""The simulator's checker accepts legal histories that resemble violations, and still detects the real violations."""

from __future__ import annotations

from dataclasses import replace

import pytest
from directed import plain
from sim_histories import FOLLOWER, LEADER, START, MadeHistory, entry

from pyraft import Role
from raftpb.enums import MSG_SNAP, MSG_TIMEOUT_NOW
from raftpb.message import ConfState, Message, Snapshot, SnapshotMetadata
from rafttest.seeds.violation import Violation
from rafttest.sim.core.cluster.network import Envelope
from rafttest.sim.core.draw import draw
from rafttest.sim.core.load import liveness_phase
from rafttest.sim.core.observer import Observer, Watched
from rafttest.sim.core.options import Options
from rafttest.sim.core.run import run
from rafttest.sim.core.schedule import TICK
from rafttest.sim.core.simulation import Simulation
from rafttest.sim.directed.schedule import FIRST, DirectedSchedule

# S11 asks the configuration that a node is in, which may not be that of its commit index.


def committed_by_others(tail: int) -> MadeHistory:
    """1 and 2 commit an entry. 3, which is in an old configuration, has `tail` entries there that were never committed,
    and a snapshot of what is committed arrives at it.
    """
    made = MadeHistory()
    made.commits(2, [entry(3, 2)])
    made.checker.lives[3].conf = ConfState((3, 4))
    if tail:
        made.writes(3, [entry(3 + i, 1) for i in range(tail)])
    return made


def snapshot_of_3(made: MadeHistory) -> Snapshot:
    return Snapshot(made.checker.states[3], SnapshotMetadata(START.metadata.conf_state, 3, 2))


@pytest.mark.parametrize("tail", [0, 1, 5], ids=["its log is shorter", "equally long", "longer"])
def test_checker_allows_a_quorum_to_lack_commits_if_a_pending_snapshot_replaces_its_configuration(tail: int) -> None:
    made = committed_by_others(tail)
    made.checker.arrives(3, Message(MSG_SNAP, 3, 1, 2, snapshot=snapshot_of_3(made)))
    made.shows(3, FOLLOWER, 2, commit=3, last=3)
    made.checker.check_quorums_hold_commits()
    made.checker.handed_out(3, [], snapshot_of_3(made))
    made.checker.check_quorums_hold_commits()
    made.checker.restored(3, snapshot_of_3(made))
    made.checker.check_quorums_hold_commits()


@pytest.mark.parametrize("arrived", [None, 4], ids=["no snapshot", "another one"])
def test_checker_reports_a_quorum_that_lacks_commits_if_no_snapshot_replaces_its_configuration(
    arrived: int | None,
) -> None:
    made = committed_by_others(tail=1)
    if arrived is not None:
        other = Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), arrived, 2))
        made.checker.arrives(3, Message(MSG_SNAP, 3, 1, 2, snapshot=other))
    made.shows(3, FOLLOWER, 2, commit=3, last=3)
    with pytest.raises(Violation, match=r"S11: 3, committed by node 3, is missing on the quorum \[3, 4\]"):
        made.checker.check_quorums_hold_commits()


def test_checker_reports_no_lost_commit_while_a_follower_installs_a_snapshot_shorter_than_its_log() -> None:
    """Node 1 of voters 1, 2 and 3 is isolated with many uncommitted entries. The others add nodes 4 and 5, and then
    remove node 3, so nodes 1 and 3 both miss committed entries. Node 1 receives a snapshot with the new membership, but
    has not installed it yet. Nodes 1 and 3 are a quorum only in the old membership. The check that every quorum holds
    all committed entries must therefore pass.
    """
    s = DirectedSchedule(3, spares=2, **plain())
    s.elect(1)
    s.isolate(1)
    s.propose(1, *(b"lost %d" % i for i in range(20)))
    s.handle(1)
    s.campaign(2)
    s.run_until_idle()
    for steps in ("v4", "v5"):
        s.change(2, steps)
        s.run_until_idle()
    s.isolate(3)
    s.change(2, "r3")
    s.run_until_idle()
    s.compact(2)
    s.heal()
    s.mailbox.clear()
    s.hold(MSG_SNAP)
    s.pass_time(3)
    s.deliver(MSG_SNAP, to=1)
    assert s.status(1).commit < FIRST + len(s.terms(1)), "its own log is longer, and not replaced yet"
    assert s.checker.lives[1].conf == ConfState((1, 2, 3))
    s.checker.check_quorums_hold_commits()
    s.release()
    s.run_until_idle()
    assert s.checker.lives[1].conf == ConfState((1, 2, 4, 5))
    s.converge()


# S13: what a leader has said before it stepped down may leave after that, in the same term.


def test_checker_allows_timeout_now_to_be_sent_after_the_leader_steps_down() -> None:
    made = MadeHistory()
    made.leads(1, 2)
    made.shows(1, LEADER, 2, hands_over_to=2)
    made.shows(1, FOLLOWER, 2)
    made.says(1, Message(MSG_TIMEOUT_NOW, 2, 1, 2))


def test_checker_rejects_timeout_now_in_a_later_term_than_its_transfer() -> None:
    made = MadeHistory()
    made.leads(1, 2)
    made.shows(1, LEADER, 2, hands_over_to=2)
    made.shows(1, FOLLOWER, 2)
    made.leads(1, 3)
    with pytest.raises(Violation, match="S13: node 1 invites 2 to campaign, and is not handing over to it"):
        made.says(1, Message(MSG_TIMEOUT_NOW, 2, 1, 3))


# L6 is judged when nothing from before the end of the faults can change the leader any more.


class LateInvitation(Observer):
    """An invitation leaves just before the faults end, and is so many `moments` under way."""

    def __init__(self, moments: int) -> None:
        self._moments = moments

    def begins(self, sim: Watched) -> None:
        assert isinstance(sim, Simulation)
        sim.schedule.after(sim.options.ticks * TICK - 1, lambda: self._invite(sim))

    def _invite(self, sim: Simulation) -> None:
        leader = next(id for id, life in sim.checker.lives.items() if life.role is Role.StateLeader)
        m = Message(MSG_TIMEOUT_NOW, leader % 3 + 1, leader, sim.checker.lives[leader].term)
        envelope = Envelope(m, m.to, sim.schedule.now)
        sim.schedule.after(self._moments, lambda: sim._arrive(envelope))


def quiet() -> Options:
    """Three voters, and nothing that happens to them."""
    drawn = (draw(seed) for seed in range(5000))
    options = next(o for o in drawn if o.voters == 3 and o.pre_vote and o.check_quorum and not o.lease_reads)
    options = replace(
        options, spares=0, never_started=0, own_knobs=(), tick_rates=(), scenario="", disk_loss="", knob_off=""
    )
    options = replace(options, intervals={}, ticks=80, election_tick=12, crash_between=0.0, is_asynchronous=False)
    return replace(options, drop=0.0, late=0.0, duplicate=0.0, misdirect=0.0, corrupt=0.0, older_nodes=())


@pytest.mark.long
@pytest.mark.parametrize("moments", [1080, 1120, 1200])
def test_simulator_reports_no_unanswered_read_when_a_msg_timeout_now_arrives_late(moments: int) -> None:
    assert run(1, options=quiet(), observer=LateInvitation(moments)).violation is None


def test_simulator_reports_an_unanswered_read_if_it_does_not_wait_for_a_late_msg_timeout_now(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A simulation ends by stopping all faults and checking that reads are answered. A MsgTimeoutNow that is still in
    flight could change the leader during that check, so the simulator first waits for such messages. This test removes
    the wait and delays a MsgTimeoutNow. The check must fail, which shows that the wait is needed.
    """
    monkeypatch.setattr(liveness_phase.LivenessPhase, "_end_old_transfers", lambda self: None)
    violation = run(1, options=quiet(), observer=LateInvitation(1120)).violation
    assert violation is not None
    assert violation.invariant == "L6"
