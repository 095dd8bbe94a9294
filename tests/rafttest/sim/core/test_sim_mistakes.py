"""Each check of safety, and L8 to L10, fails a run of `sim` that has a mistake in its cores, disks or application."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from unittest.mock import patch

import pytest
from mistake_tables import altered, assert_found, finds, instead_of, nothing

from pyraft import NodeFailedError, RawNode, Role, SoftState
from raftpb import ConfState, Entry, Message, Snapshot, SnapshotMetadata
from raftpb.enums import (
    MSG_APP,
    MSG_APP_RESP,
    MSG_HEARTBEAT,
    MSG_HEARTBEAT_RESP,
    MSG_PRE_VOTE,
    MSG_PROP,
    MSG_SNAP,
    MSG_TIMEOUT_NOW,
    MSG_VOTE,
    MSG_VOTE_RESP,
)
from rafttest.seeds.violation import Violation
from rafttest.sim.core.checker import oracle
from rafttest.sim.core.cluster import frame, log_file, ready_driver
from rafttest.sim.core.cluster.disk import SimDisk
from rafttest.sim.core.cluster.node import SimNode
from rafttest.sim.core.cluster.snapshot_stream import Streams
from rafttest.sim.core.cluster.state_machine import Machine
from rafttest.sim.core.draw import draw
from rafttest.sim.core.options import WIPED, faults_of, without
from rafttest.sim.core.run import run
from rafttest.sim.core.schedule import TICK
from tests.simulators.invariants.determinism import check_repeats

pytestmark = pytest.mark.slow

LOAD = {"propose": 2, "client": 1}
ELECTIONS = {"intervals": {**LOAD, "partition": 15, "transfer": 10}, "ticks": 100}
SNAPSHOTS = {"intervals": {**LOAD, "crash": 20, "compact": 2}, "ticks": 100}
CHANGES = {"intervals": {**LOAD, "change": 3}}
CALM = replace(without(draw(1), faults_of(draw(1))), voters=3, spares=0, ticks=40, apply_delay=20, intervals=LOAD)


def core(**methods):
    """Replace methods of each core. Behind a proxy, the core's own calls stay the same in both builds."""

    class Proxy:
        def __init__(self, config):
            self.raw = RawNode(config)

        def __getattr__(self, name):
            return partial(methods[name], self.raw) if name in methods else getattr(self.raw, name)

    return patch.object(ready_driver, "RawNode", Proxy)


def config(**fields):
    return patch.object(ready_driver, "RawNode", lambda given: RawNode(altered(given, **fields)))


def returns(method, **change):
    return core(**{method: lambda raw, *arguments: altered(getattr(raw, method)(*arguments), **change)})


status = partial(returns, "basic_status")
ready = partial(returns, "ready")


def each(field, **change):
    """Describe a change to each item of a field, as `part` does for the field's own fields."""
    return {field: lambda owner: type(items := getattr(owner, field))(altered(one, **change) for one in items)}


def part(field, **change):
    return {field: lambda owner: altered(getattr(owner, field), **change)}


def sends(kind, **fields):
    return ready(**each("messages", when=lambda m: m.type is kind, **fields))


def receives(*kinds, **fields):
    return core(step=lambda raw, m: raw.step(altered(m, when=lambda m: m.type in kinds, **fields)))


def progress(**change):
    return returns("status", progress=lambda s: {id: altered(one, **change) for id, one in s.progress.items()})


def changes_lead_to(**members):
    """Make the rule for changes wrong. The core is compared with that rule, so only its results can show this."""
    return patch.object(oracle, "change", lambda *_: ConfState(**members))


def leads(status):
    return status.soft_state.role is Role.StateLeader


def follows(status):
    return status.soft_state.leader not in (0, status.id)


def is_under_way(state):
    return state.commit > 20


def commits_its_whole_log(when):
    return status(when=when, hard_state=lambda s: altered(s.hard_state, commit=s.last_index))


def idle_leader(action):
    """After the faults, let the leader call `action(node, term, peer)` at every eighth tick."""

    @instead_of(SimNode, "_tick")
    def mistake(node, tick):
        if leads(now := node.raw.basic_status()) and node.sim.is_calm and node.sim.schedule.now // TICK % 8 == 0:
            action(node, now.term, node.id % 3 + 1)
        tick()

    return mistake


def send_snapshot(node, term, peer):
    node.send_message(Message(MSG_SNAP, peer, node.id, term, snapshot=node.disk.cache.snapshot()))


def count_one_answer_for_all(raw, m):
    for sender in range(1, 6) if m.type is MSG_APP_RESP else [m.from_]:
        raw.step(altered(m, from_=sender))


def win_without_a_log(raw, m):
    if raw.config.id != 3 or m.type is not MSG_APP:
        raw.step(altered(m, when=lambda m: m.type is MSG_VOTE_RESP, reject=False))


def tick_at_a_stray_message(raw, m):
    if m.to != raw.config.id:
        raw.tick()
    raw.step(m)


def hide_failure(raw):
    with suppress(NodeFailedError):
        raw.campaign()


def overwrite_the_commit(ready):
    state = ready.hard_state
    return (
        [Entry(term=state.term, index=state.commit)]
        if state and ready.soft_state and is_under_way(state)
        else ready.entries
    )


@instead_of(SimNode, "send_message")
def votes_twice(_, send, m):
    send(m)
    if m.type is MSG_VOTE_RESP:
        send(altered(m, to=9))


@instead_of(SimNode, "send_message")
def invites_too_early(node, send, m):
    target = node.raw.basic_status().lead_transferee
    send(altered(m, when=lambda m: m.to == target, type=MSG_TIMEOUT_NOW))


@instead_of(SimNode, "receive")
def answers_before_it_saves(node, receive, m, sent):
    receive(m, sent)
    if m.type is MSG_VOTE:
        node.send_message(Message(MSG_APP_RESP, m.from_, node.id, m.term))


@instead_of(SimNode, "transmit")
def cannot_campaign_beside_a_cut(node, transmit, m):
    if not (node.sim.network.cut and m.type is MSG_PRE_VOTE):
        transmit(m)


@instead_of(SimNode, "show")
def takes_the_commit_of_a_later_term(node, show, own):
    for other in (one.raw.basic_status() for one in node.sim.up()):
        if other.term > own.term and other.committed_in_term and not leads(own):
            own = altered(own, last_index=other.commit, **part("hard_state", commit=other.commit))
    show(own)


@instead_of(SimNode, "load_disk")
def disk_invents_an_entry(node, load):
    node.disk.write(None, [Entry(term=1, index=node.disk.cache.last_index() + 1)], None)
    load()


@instead_of(SimNode, "_tick")
def disk_changes_an_applied_entry(node, tick):
    if node.raw.basic_status().committed_in_term and node.applied == node.disk.durable.last_index():
        node.disk.durable.append([Entry(term=99, index=node.applied)])
    tick()


@instead_of(SimNode, "heal")
def acknowledges_a_dropped_write(node, heal):
    node.sim.checker.acked.add(b"dropped")
    heal()


@instead_of(Machine, "take")
def forgets_sessions(machine, take, *request):
    machine.sessions.clear()
    return take(*request)


@instead_of(Machine, "take")
def forgets_values(machine, take, *request):
    is_new = take(*request)
    machine.values.clear()
    return is_new


reads_nothing = patch.object(Machine, "value", nothing)
reverses_pieces = instead_of(Streams, "_take_piece")(lambda _, take, piece, data: take(piece, data[::-1]))
LEADER, CANDIDATE = SoftState(0, Role.StateLeader), SoftState(0, Role.StateCandidate)
STRANGERS = ConfState(voters=[9])


def stay_silent_after_a_loss(raw, m):
    if m.type not in (MSG_PRE_VOTE, MSG_VOTE) or not raw.basic_status().log_loss_suspected:
        raw.step(m)


MISTAKES = [
    finds("S1: .* both led term", status(when=follows, soft_state=LEADER)),
    finds("S1: .* sends .* led by", sends(MSG_HEARTBEAT_RESP, type=MSG_HEARTBEAT)),
    finds("S2: .* votes for . and .", votes_twice),
    finds("S3: .* votes for .* its disk says", patch.object(SimDisk, "sync", nothing)),
    finds("S3: .* answers in term", answers_before_it_saves),
    finds("S3: .* acknowledges .* its disk has", ready(when=lambda r: not r.hard_state, must_sync=False)),
    finds("S4: .* fell from term", status(**part("hard_state", when=is_under_way, term=1))),
    finds("S4: disk .* goes back", ready(**part("hard_state", when=is_under_way, term=1))),
    finds("S5: .* the vote .* changes", ready(**part("hard_state", when=is_under_way, vote=9))),
    finds("S6: .* does not follow", ready(**each("entries", index=99))),
    finds("S6: .* of term 99 after term", ready(**each("entries", term=99))),
    finds("S6: .* elsewhere", receives(MSG_APP, **each("entries", data=b"other"))),
    finds("S7: .* cut its log", status(when=lambda s: leads(s) and not is_under_way(s), last_index=99)),
    finds("S7: .* replaces entry", ready(entries=lambda r: r.committed_entries or r.entries)),
    finds("S7: .* had term . at", sends(MSG_APP, log_term=1)),
    finds(
        "S8: .* committed was",
        core(step=win_without_a_log),
        pre_vote=False,
        check_quorum=False,
        intervals={"campaign": 10},
        ticks=100,
    ),
    finds("S9: .* applies .* after", ready(committed_entries=lambda r: r.committed_entries[1:])),
    finds("S9: .* the others", ready(**each("committed_entries", data=b"other"))),
    finds("S9: .* snapshot of another state", ready(**part("snapshot", data=b"other")), **SNAPSHOTS),
    finds("S10: leader .* commits .* of term", commits_its_whole_log(leads)),
    finds("S10: .* is the first to commit", commits_its_whole_log(follows)),
    finds("S10: .* which only .* hold", core(step=count_one_answer_for_all), voters=5),
    finds("S10: .* only later leaders", takes_the_commit_of_a_later_term, **ELECTIONS),
    finds("S10: .* never handed out", disk_invents_an_entry),
    finds("S11: .* missing on the quorum", disk_changes_an_applied_entry, intervals={}),
    finds("S11: node . has term 99", ready(**part("snapshot", **part("metadata", term=99))), **SNAPSHOTS),
    finds("S11: .* though it is committed", ready(entries=overwrite_the_commit)),
    finds("S11: disk .* at its commit index", ready(**part("hard_state", commit=99))),
    finds("S12: .* applied .* -> 99", status(applied=99)),
    finds("S12: disk .* goes back", ready(**part("hard_state", when=is_under_way, commit=1))),
    finds("S13: node . of term . sends", sends(MSG_HEARTBEAT, term=99)),
    finds("S13: heartbeat .* it has", sends(MSG_HEARTBEAT, commit=99)),
    finds("S13: heartbeat .* does not have", sends(MSG_APP, type=lambda m: m.type if m.entries else MSG_HEARTBEAT)),
    finds(
        "S13: .* has applied .* and sends",
        sends(MSG_APP, type=MSG_SNAP, snapshot=Snapshot(b"", SnapshotMetadata(index=99))),
    ),
    finds("S13: .* not a voter", sends(MSG_TIMEOUT_NOW, to=9)),
    finds("S13: .* not handing over", sends(MSG_HEARTBEAT, type=MSG_TIMEOUT_NOW)),
    finds("S13: .* lacks entry", invites_too_early, **ELECTIONS),
    finds("S13: .* sends entry", sends(MSG_APP, **each("entries", index=99))),
    finds("S13: .* never sent to it", sends(MSG_APP_RESP, index=99)),
    finds("S14: .* appends the change", config(disable_conf_change_validation=True), **CHANGES),
    finds("S14: .* by the log it is", returns("apply_conf_change", learners=(9,)), **CHANGES),
    finds("S14: the snapshot", ready(**part("snapshot", **part("metadata", conf_state=STRANGERS))), **SNAPSHOTS),
    finds("S14: .* the members are", returns("status", progress={})),
    finds("S14: the configuration after", changes_lead_to(voters=[]), **CHANGES),
    finds("S14: .* leads from", changes_lead_to(voters=[1]), **CHANGES),
    finds("S14: .* do not meet", changes_lead_to(voters=[1], voters_outgoing=[1]), **CHANGES),
    finds("S15: .* no voter", status(when=lambda s: not s.is_member, soft_state=CANDIDATE), spares=1),
    finds("S16: .* does it again", ready(read_states=lambda r: r.read_states * 2)),
    finds("S16: .* having applied", ready(**each("read_states", index=lambda read: read.index + 9))),
    finds("S16: .* committed when asked", ready(**each("read_states", index=1))),
    finds("S17: .* committed when asked", ready(**each("read_states", index=1)), lease_reads=True),
    finds("S18: .* none of these is possible", reads_nothing),
    finds("S19: .* given to leaders", core(propose=lambda raw, data: [raw.propose(data) for _ in range(2)])),
    finds("S19: .* took effect at", forgets_sessions, duplicate=0.3, ticks=100),
    finds("S20: acknowledged and lost", acknowledges_a_dropped_write),
    finds("S20: key . was acknowledged", forgets_values),
    finds("S21: .* nobody proposed", sends(MSG_PROP, **each("entries", data=b"other"))),
    finds("S23: .* 2 reads wait", config(max_pending_reads=99), max_pending_reads=1, intervals={"read": 1}, drop=0.2),
    finds("S23: .* messages under way", config(max_inflight_msgs=99), max_inflight_msgs=1),
    finds("S23: .* entries at once", config(max_size_per_msg=999), max_size_per_msg=1, drop=0.2),
    finds("S23: .* as uncommitted", returns("status", uncommitted_size=999)),
    finds("S23: .* takes a proposal", config(max_entry_size=999), intervals={"oversized": 10}),
    finds("S24: .* although it refused", core(step=tick_at_a_stray_message), misdirect=0.2),
    finds("S24: ZeroDivisionError escaped", core(advance=lambda _: 1 / 0)),
    finds("S25: .* has match", progress(next=0)),
    finds("S25: .* has match 98", progress(match=98, next=99)),
    finds("S25: .* falls from", progress(when=lambda one: one.match > 20, match=0)),
    finds("S25: .* believes that", progress(match=lambda one: one.next - 1)),
    finds("S25: a node suspects", status(**part("anomalies", log_loss_suspected="for no reason"))),
    finds("S26: .* although it holds", status(when=is_under_way, soft_state=CANDIDATE)),
    finds(
        "S27: .* asks for no sync",
        ready(when=lambda r: r.committed_entries and not r.entries, must_sync=False),
        **CHANGES,
    ),
    finds("D5: .* would start", patch.object(log_file, "_checksum", lambda *_: 1), intervals={**LOAD, "rot": 20}),
    finds("D8: .* goes on", core(campaign=hide_failure), intervals={**LOAD, "read_fails": 10}),
    finds("N11: sent .* received", patch.object(frame, "encode_message", lambda _: b""), has_wire=True),
    finds("N11: the snapshot in pieces", reverses_pieces, **SNAPSHOTS, piece_bytes=32),
    finds("L1: .* after a disk loss", core(step=stay_silent_after_a_loss), disk_loss=WIPED, ticks=80),
    finds("L7: .* has been handing over", status(when=leads, lead_transferee=9)),
    finds("L8: the leader changed again", idle_leader(lambda node, _, peer: node.raw.transfer_leader(peer))),
    finds("L8: the leader is gone", config(pre_vote=False)),
    finds("L9: the log .* grew", idle_leader(lambda node, *_: node.raw.propose_conf_change(None))),
    finds("L9: .* snapshots were sent", idle_leader(send_snapshot)),
    finds("L9: .* messages were sent", ready(messages=lambda r: r.messages * 2), ticks=0),
    finds("L10: .*no leader", cannot_campaign_beside_a_cut, voters=5, ticks=0),
    finds("L10: the leader (is gone|changed again)", config(check_quorum=False), ticks=0),
]


def run_seed(seed, **options):
    return run(seed, keeps_all=True, options=replace(CALM, seed=seed, **options))


@pytest.mark.parametrize(("text", "mistake", "options"), MISTAKES)
def test_run_with_a_mistake_fails_with_the_text_of_its_check(text, mistake, options):
    with mistake:
        assert_found(text, partial(run_seed, **options))


@pytest.mark.parametrize("options", [{}, ELECTIONS, SNAPSHOTS, CHANGES])
def test_run_without_a_mistake_passes(options):
    with ready(**each("messages")):
        assert run_seed(1, **options).violation is None


def test_clients_are_checked_even_if_the_cluster_cannot_recover():
    with reads_nothing, patch.object(SimNode, "heal", lambda node: node.id == 1 or node.lose("for good")):
        result = run_seed(1)
    assert result.counts["recoveries proved impossible"]
    assert result.violation.invariant == "S18"


def test_seed_does_not_repeat_if_the_cores_ignore_its_random_numbers():
    numbers = count()
    with config(random=lambda _: Random(next(numbers))), pytest.raises(Violation, match=r"event \d+ of seed 1 is"):
        check_repeats(1, lambda seed: run_seed(seed, ticks=0).last_events)


def test_group_elects_another_leader_after_a_disk_loss_that_keeps_it_from_recovering():
    result = run_seed(1, disk_loss=WIPED, ticks=80)
    assert (result.violation, result.counts["elections after a disk loss"]) == (None, 1)
