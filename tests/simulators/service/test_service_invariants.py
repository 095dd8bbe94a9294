"""The invariants of `python -m tests.simulators.service` hold, and each of them detects a planted bug."""

import asyncio
import subprocess
import sys
from contextlib import nullcontext
from itertools import count, islice
from types import SimpleNamespace

import pytest
import virtual_time

from pyraft.blocks import History, Keyspace, Leases, now
from pyraft.service import NotServedError
from pyraft.service.calls import lease_time
from pyraft.service.calls.lease_time import milliseconds
from pyraft.service.kv import keys
from pyraft.service.locks import jobs
from pyraft.service.locks import lock as lock_module
from pyraft.service.statemachine import snapshots
from pyraft.service.statemachine.machine import Machine
from pyraft.service.statemachine.snapshot_file import CapturedFile
from pyraft.service.store import snapshot
from pyraft.service.store.state import StoreState
from pyraft.service.store.watch_feeds import Feeds
from pyraft.service.tables import contention
from pyraft.service.tables.attempt import Attempt
from tests.simulators.service import test_failure_invariants
from tests.simulators.service.invariants import INVARIANTS, Checker
from tests.simulators.service.run import ServiceRun, simulate, simulate_reports, simulate_rivals, simulate_store


def holder_relies_on_more_than_its_lease(patch):
    patch.setattr(lock_module, "RELIED_ON", 4.0)


def newest_waiter_is_served_first(patch):
    dequeue = StoreState._dequeue

    def reversing(self, name, token):
        was_first = self.queues[name][0] == token
        dequeue(self, name, token)
        if was_first:
            self.queues.get(name, []).reverse()

    patch.setattr(StoreState, "_dequeue", reversing)


def first_step_after_a_grant_counts(patch):
    step = Leases.step
    patch.setattr(Leases, "step", lambda self, elapsed: step(self, 0) + step(self, elapsed))


def snapshot_forgets_the_turns(patch):
    load = StoreState.from_stream

    def forgetting(reader):
        state = load(reader)
        state.turns.clear()
        return state

    patch.setattr(StoreState, "from_stream", staticmethod(forgetting))


def watch_skips_a_revision(patch):
    since = History.since
    patch.setattr(History, "since", lambda self, revision, most: since(self, revision, most)[-2:])


def new_program_migrates_when_it_loads(patch):
    install = Machine.install_files

    def migrating(self, reader):
        install(self, reader)
        self._upgrade(self.versions.newest)

    patch.setattr(Machine, "install_files", migrating)


def holder_is_not_interrupted(patch):
    patch.setattr(lock_module, "_interrupted", lambda *_: nullcontext())


def leader_counts_no_time(patch):
    patch.setattr(Leases, "next_step", lambda self: None)


def lock_raises_another_error(patch):
    patch.setattr(lock_module, "LockTimeoutError", KeyError)


def renewal_counts_from_its_answer(patch):
    keep_renewed = lock_module.keep_renewed

    def renewing(held, renew, seconds, no_answer):
        def extend():
            if held.is_held:
                held.until = now() + seconds

        async def answered():
            if is_renewed := await renew():
                asyncio.get_running_loop().call_soon(extend)
            return is_renewed

        return keep_renewed(held, answered, seconds, no_answer)

    patch.setattr(lock_module, "keep_renewed", renewing)


def commits_of_steps_count_for_nothing(patch):
    patch.setattr(Leases, "make_up", lambda self, uncounted: None)


def stop_time_while(patch, condition):
    step = lease_time._step

    async def stepping(node, term):
        return not condition(node) and await step(node, term)

    patch.setattr(lease_time, "_step", stepping)


def nothing_expires_while_a_member_is_away(patch):
    stop_time_while(patch, lambda _: not all(one.is_up for one in asyncio.get_running_loop().clusters[0].members))


def nothing_expires_at_level_1(patch):
    stop_time_while(patch, lambda node: node.level == 1)


def watch_of_a_prefix_stalls(patch):
    wait = keys._wait_for_changes

    def waiting(caller, prefix, after):
        return asyncio.Event().wait() if prefix else wait(caller, prefix, after)

    patch.setattr(keys, "_wait_for_changes", waiting)


def snapshot_has_only_the_first_piece_of_the_keys(patch):
    encode_rows = snapshot._encode_rows
    patch.setattr(snapshot, "_encode_rows", lambda pairs: islice(encode_rows(pairs), 1))


def snapshot_has_its_slices_in_reverse(patch):
    slices = snapshots._slices
    patch.setattr(snapshots, "_slices", lambda value: reversed(list(slices(value))))


def pause_of_a_job_is_too_long(patch):
    patch.setattr(jobs, "milliseconds", lambda *arguments: 3 * milliseconds(*arguments))


def lease_of_a_lock_is_too_long(patch):
    patch.setattr(lock_module, "milliseconds", lambda *arguments: 4 * milliseconds(*arguments))


def restore_skips_no_tokens(patch):
    begin_epoch = StoreState.begin_epoch

    def beginning(self, epoch):
        token = self.token
        begin_epoch(self, epoch)
        self.token = token

    patch.setattr(StoreState, "begin_epoch", beginning)


def restore_skips_no_revisions(patch):
    patch.setattr(Keyspace, "advance", lambda self, to: None)


def watch_goes_on_after_a_restore(patch):
    patch.setattr(Feeds, "_may_have_forgotten", lambda *_: False)


def snapshot_is_captured_when_it_is_encoded(patch):
    capture = Machine.capture
    patch.setattr(Machine, "capture", lambda self: CapturedFile(lambda: capture(self)))


def sound_snapshot_raises_an_alarm(patch):
    patch.setattr(Machine, "_check_snapshot", lambda *_: "the last snapshot changes the state")


def forget_reads(patch, keeps):
    reads = Attempt._reads

    def some(self):
        epoch, keys, ranges = reads(self)
        return epoch, {key: revision for key, revision in keys.items() if keeps(key in self._writes)}, ranges

    patch.setattr(Attempt, "_reads", some)


def written_keys_are_not_checked(patch):
    forget_reads(patch, lambda is_written: not is_written)


def only_written_keys_are_checked(patch):
    forget_reads(patch, lambda is_written: is_written)


def ranges_are_not_checked(patch):
    reads = Attempt._reads
    patch.setattr(Attempt, "_reads", lambda self: (*reads(self)[:2], []))


def reads_are_checked_only_at_the_commit(patch):
    ask = Attempt._ask
    patch.setattr(Attempt, "_ask", lambda self, reads, *rest: ask(self, (0, {}, []), *rest))


def changes_after_many_reads_count_for_nothing(patch):
    check_conflicts = Attempt._check_conflicts
    patch.setattr(Attempt, "_check_conflicts", lambda self, changed: check_conflicts(self, []))


def after_an_unknown_outcome(patch, react):
    commit = Attempt.commit

    async def committing(self, *arguments):
        try:
            await commit(self, *arguments)
        except NotServedError as error:
            if not error.may_still_happen:
                raise
            react(self)

    patch.setattr(Attempt, "commit", committing)


def commit_is_sent_until_it_is_answered(patch):
    commit = Attempt.commit

    async def committing(self, *arguments):
        while True:
            try:
                return await commit(self, *arguments)
            except NotServedError:
                await asyncio.sleep(0.1)

    patch.setattr(Attempt, "commit", committing)


def unknown_outcome_counts_as_no_effect(patch):
    def refuse(attempt):
        raise NotServedError("no answer", may_still_happen=False)

    after_an_unknown_outcome(patch, refuse)


def unknown_outcome_counts_as_a_commit(patch):
    after_an_unknown_outcome(patch, lambda attempt: None)


def commit_leaves_out_deletions(patch):
    patch.setattr(Attempt, "delete", lambda *_: None)


def fence_trusts_the_clock_of_the_holder(patch):
    fence = Attempt.fence
    patch.setattr(Attempt, "fence", lambda self, lock: lock.is_held or fence(self, lock))


def hot_key_is_never_locked(patch):
    patch.setattr(contention, "CONFLICTS_BEFORE_LOCK", 1000)
    patch.setattr(contention, "SLOW_RUN_SECONDS", 1000)


def has(options, *faults):
    return set(faults) <= set(options.faults)


def with_snapshots(options):
    return options.snapshot_entries < 100 and has(options, "crash", "stop")


def is_timed(options):
    """Nothing excuses lateness."""
    return set(options.faults) <= {"snapshot", "clients", "clocks", "upgrade", "rollback", "away", "thresholds"}


def is_timed_with_an_absence(options):
    return is_timed(options) and has(options, "away") and options.nodes == 3


def splits_snapshots(options):
    return has(options, "thresholds") and options.snapshot_entries < 100


def restores(options):
    return has(options, "restore") and options.clients and not options.long_lease


def answers_late(options):
    is_steady = not {"crash", "power", "cut", "slow-link", "slow-disk", "restore"} & set(options.faults)
    return options.ttl > 2 and options.latency <= 0.005 and options.nodes == 3 and has(options, "late") and is_steady


def contends(options):
    return options.nodes + options.clients > 3 and not has(options, "level")


def loses_answers(options):
    return contends(options) and has(options, "crash", "pause", "cut") and options.latency >= 0.025


BUGS = [
    ("P1", holder_relies_on_more_than_its_lease, lambda options: options.ttl < 1),
    ("P1", renewal_counts_from_its_answer, answers_late),
    ("P2", newest_waiter_is_served_first, lambda options: options.nodes + options.clients > 3),
    ("P2", restore_skips_no_tokens, restores),
    ("P3", first_step_after_a_grant_counts, lambda options: options.ttl > 2 and options.every > 1),
    ("P4", snapshot_forgets_the_turns, lambda options: with_snapshots(options) and options.nodes == 1),
    ("P5", watch_skips_a_revision, lambda options: options.clients),
    ("P5", watch_of_a_prefix_stalls, lambda options: options.clients),
    ("P6", new_program_migrates_when_it_loads, lambda options: with_snapshots(options) and has(options, "rollback")),
    ("P7", holder_is_not_interrupted, lambda options: options.ttl < 1 and options.nodes > 1 and has(options, "cut")),
    ("P8", leader_counts_no_time, lambda options: options.nodes == 1 and not options.clients),
    ("P9", lock_raises_another_error, lambda options: True),
    (
        "P10",
        commits_of_steps_count_for_nothing,
        lambda options: is_timed(options) and options.long_lease and options.nodes > 1 and options.latency > 0.01,
    ),
    ("P10", nothing_expires_while_a_member_is_away, is_timed_with_an_absence),
    ("P10", nothing_expires_at_level_1, lambda options: has(options, "level")),
    ("P11", nothing_expires_while_a_member_is_away, is_timed_with_an_absence),
    ("P12", nothing_expires_while_a_member_is_away, is_timed_with_an_absence),
    ("P11", pause_of_a_job_is_too_long, lambda options: is_timed(options) and options.every > options.pace),
    (
        "P12",
        lease_of_a_lock_is_too_long,
        lambda options: is_timed(options) and options.clients and has(options, "clients") and not options.long_lease,
    ),
    ("P13", restore_skips_no_revisions, restores),
    ("P13", watch_goes_on_after_a_restore, restores),
    (
        "P14",
        snapshot_is_captured_when_it_is_encoded,
        lambda options: options.snapshot_entries < 100 and options.thread_seconds > 0.01,
    ),
    ("P14", sound_snapshot_raises_an_alarm, lambda options: options.snapshot_entries < 100),
    ("P14", snapshot_has_only_the_first_piece_of_the_keys, splits_snapshots),
    ("P14", snapshot_has_its_slices_in_reverse, splits_snapshots),
    ("P15", written_keys_are_not_checked, contends),
    ("P16", only_written_keys_are_checked, contends),
    ("P17", ranges_are_not_checked, contends),
    ("P18", reads_are_checked_only_at_the_commit, contends),
    ("P18", changes_after_many_reads_count_for_nothing, contends),
    ("P19", commit_is_sent_until_it_is_answered, loses_answers),
    ("P20", commit_leaves_out_deletions, contends),
    ("P21", unknown_outcome_counts_as_no_effect, loses_answers),
    ("P22", unknown_outcome_counts_as_a_commit, loses_answers),
    ("P23", fence_trusts_the_clock_of_the_holder, contends),
    ("P24", hot_key_is_never_locked, lambda options: is_timed(options) and options.latency <= 0.05),
]
"""An invariant, a bug that breaks it, and the seeds in which that shows soonest."""


def report_never_locks(patch):
    patch.setattr(contention.HotKeyWait, "_should_lock", lambda *_: False)


def lock_is_kept_for_the_next_run(patch):
    wait = contention.HotKeyWait.wait

    async def keeping(self, attempt):
        if self._locked is None:
            await wait(self, attempt)

    patch.setattr(contention.HotKeyWait, "wait", keeping)


def writers_queue_for_the_lock_of_a_report(patch):
    patch.setattr(contention.HotKeyWait, "_must_lock", lambda *_: True)


def page_is_cut_before_own_deletions(patch):
    async def one_page(self, prefix, after, limit):
        pairs, following = await self._fetch_page(prefix, after, limit or 100)
        return pairs, pairs[-1][0] if pairs else after, following is not None

    patch.setattr(Attempt, "_fetch_pages", one_page)


def writer_never_returns(patch):
    commit = Attempt.commit

    def committing(self, *arguments):
        return asyncio.Event().wait() if self.writes_below("accounts/w0") else commit(self, *arguments)

    patch.setattr(Attempt, "commit", committing)


REPORT_BUGS = [
    ("P30", report_never_locks),
    ("P31", lock_is_kept_for_the_next_run),
    ("P31", writer_never_returns),
    ("P32", writers_queue_for_the_lock_of_a_report),
    ("P33", page_is_cut_before_own_deletions),
]


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize(("invariant", "plant"), REPORT_BUGS)
def test_simulation_of_slow_transactions_detects_each_planted_bug_and_names_the_broken_invariant(
    invariant, plant, monkeypatch
):
    plant(monkeypatch)
    violations = (simulate_reports(ServiceRun(seed)).violation for seed in range(1, 30))
    assert any(found is not None and found.invariant == invariant for found in violations)


def key_after_a_page_is_not_judged(patch):
    check_conflicts = Attempt._check_conflicts

    def judging(self, changed):
        ends = {span.last for span in self._ranges.spans}
        return check_conflicts(self, [key for key in changed if key not in ends])

    patch.setattr(Attempt, "_check_conflicts", judging)


def batch_ends_with_its_first_answer(patch):
    patch.setattr(keys, "is_cut", lambda events: False)


def short_page_counts_as_the_last(patch):
    page = keys._page

    async def paging(caller, prefix, after, limit):
        revision, pairs, more = await page(caller, prefix, after, limit)
        return revision, pairs, more and len(pairs) == limit

    patch.setattr(keys, "_page", paging)


def forgotten_changes_are_not_noted(patch):
    patch.setattr(Feeds, "_note_forgotten", lambda *_: None)


RIVAL_BUGS = [
    ("P5", batch_ends_with_its_first_answer),
    ("P5", forgotten_changes_are_not_noted),
    ("P18", key_after_a_page_is_not_judged),
    ("P34", written_keys_are_not_checked),
    ("P35", short_page_counts_as_the_last),
]


@pytest.mark.slow
@pytest.mark.parametrize(("invariant", "plant"), RIVAL_BUGS)
def test_simulation_of_racing_writers_detects_each_planted_bug_and_names_the_broken_invariant(
    invariant, plant, monkeypatch
):
    plant(monkeypatch)
    runs = islice((one for one in map(ServiceRun, count(1)) if has(one.options(), "thresholds")), 30)
    assert any(
        found is not None and found.invariant == invariant for found in (simulate_rivals(one).violation for one in runs)
    )


POINTS_OF_SNAPSHOTS_AND_LEASES = {
    "leases timed while a member is away",
    "restarts from an own snapshot",
    "restarts from an installed snapshot",
    "snapshots with keys in several pieces",
    "snapshots with a field in slices",
    "digests of a window",
    "steps that left leases to the next",
}
POINTS_OF_PAGES_AND_WATCHES = {
    "pages cut by their size",
    "batches of several answers",
    "watches beyond the history",
    "watches that fell too far behind",
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("simulate_one", "points"),
    [
        pytest.param(simulate_store, POINTS_OF_SNAPSHOTS_AND_LEASES, marks=pytest.mark.extended),
        (simulate_rivals, POINTS_OF_PAGES_AND_WATCHES),
    ],
)
def test_runs_with_small_size_limits_hit_snapshot_lease_paging_and_watch_edge_cases_without_violations(
    simulate_one, points
):
    runs = (one for one in map(ServiceRun, count(1)) if has(one.options(), "thresholds", "away", "reload"))
    missing = set(points)
    for result in map(simulate_one, islice(runs, 20)):
        assert result.violation is None
        missing -= result.counts.keys()
        if not missing:
            break
    assert not missing


def test_every_service_invariant_has_a_test_that_plants_a_bug_to_break_it():
    assert {
        invariant for invariant, *_ in (*BUGS, *REPORT_BUGS, *RIVAL_BUGS, *test_failure_invariants.BUGS)
    } == INVARIANTS.keys()


@pytest.mark.long
@pytest.mark.parametrize(
    ("invariant", "plant", "suits"), BUGS, ids=[f"{invariant}-{plant.__name__}" for invariant, plant, _ in BUGS]
)
@pytest.mark.extended
def test_simulator_detects_each_planted_service_bug_and_names_the_broken_invariant(
    invariant, plant, suits, monkeypatch
):
    plant(monkeypatch)
    report = Checker.report  # another invariant may see the bug sooner
    monkeypatch.setattr(
        Checker, "report", lambda self, broken, detail: broken == invariant and report(self, broken, detail)
    )
    runs = islice((one for one in map(ServiceRun, count(1)) if suits(one.options())), 40)
    assert any(
        found is not None and found.invariant == invariant for found in (simulate_store(one).violation for one in runs)
    )


@pytest.mark.long
@pytest.mark.extended
def test_service_simulation_passes_with_the_same_trace_hash_from_python_and_from_the_command_line():
    result = simulate(ServiceRun(3, until=30))
    assert result.violation is None
    assert result.counts.keys() >= {"locks held", "turns", "keys expired"}
    command = [sys.executable, "-m", "tests.simulators.service", "--seed", "3", "--until", "30"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert (f"trace {result.trace_hash}\n" in done.stdout, done.stderr) == (True, "")


@pytest.mark.long
def test_run_with_a_restore_from_backup_violates_no_invariant():
    runs = islice((one for one in map(ServiceRun, count(1)) if restores(one.options())), 10)
    result = next(one for one in map(simulate, runs) if one.violation or "restores" in one.counts)
    assert result.violation is None


@pytest.mark.long
def test_snapshot_right_after_a_restore_from_backup_violates_no_invariant():
    result = simulate_store(ServiceRun(940022, ("away", "reload", "thresholds")))
    assert result.violation is None
    assert "restores" in result.counts


@pytest.mark.long
def test_a_key_expires_in_time_after_all_members_have_restarted_on_a_slow_network():
    assert simulate_store(ServiceRun(940035, ("away", "reload", "thresholds"))).violation is None


def test_quorum_outage_does_not_lengthen_a_starting_nodes_wait_for_peers_to_update_key_expiry_time():
    """Keys expire by a clock that nodes advance through the Raft log. A starting node commits a request that its peers
    advance this clock, and expires no key while it waits for them. Its timeout grows with the time that the request
    took to commit. Here an outage delays that commit by 3 s, and no peer responds. The node must time a second, normal
    commit, and use the short timeout that follows from it.
    """
    outage, round_trip = 3.0, 0.01
    delays = [outage, round_trip]
    state = SimpleNamespace(next_step=lambda: 500, clock=SimpleNamespace(is_asked=True))
    node = SimpleNamespace(
        id=1,
        group=SimpleNamespace(read=lambda: asyncio.sleep(0), members=SimpleNamespace(ids={1, 2})),
        state=lambda kind: state,
        call=lambda *arguments: asyncio.sleep(delays.pop(0)),
        changed=lambda: asyncio.Event().wait(),
    )

    async def seconds_of_asking():
        await lease_time._ask(node)
        return asyncio.get_running_loop().time()

    assert virtual_time.run(seconds_of_asking()) - outage == pytest.approx(0.1 + 2 * round_trip)


@pytest.mark.slow
def test_disabling_an_unknown_fault_raises_value_error():
    with pytest.raises(ValueError, match="got rain"):
        ServiceRun(1, ("crash", "rain")).options()


@pytest.mark.long
def test_forwarding_client_has_time_to_read_a_watch_in_small_pages():
    one = ServiceRun(839)
    assert {"forward", "thresholds"} <= set(one.options().faults)
    assert simulate_store(one).violation is None
