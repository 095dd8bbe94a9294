"""Mixed groups of pyraft and etcd raft nodes violate no invariant, and their checker detects violations."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from raftpb.codec import encode_conf_change_v2
from raftpb.confchange import ConfChangeV2, parse_changes
from raftpb.enums import ENTRY_CONF_CHANGE_V2
from raftpb.message import ConfState, Entry, HardState, Snapshot, SnapshotMetadata
from tests.simulators.mixed import command as mixed
from tests.simulators.mixed import go_process
from tests.simulators.mixed.command import main
from tests.simulators.mixed.coverage import ENOUGH, unseen
from tests.simulators.mixed.go_process import RELEASES, GoNode, GoProcess, GoProcessError, build
from tests.simulators.mixed.group import Group
from tests.simulators.mixed.invariants import Checker, ViolationError
from tests.simulators.mixed.peer import LEADER, Answer, MixedSettings
from tests.simulators.mixed.python_node import PythonNode
from tests.simulators.mixed.run import come_to_rest, run

HAS_GO = shutil.which("go") is not None and (go_process.SOURCES / "go.mod").is_file()
needs_go = pytest.mark.skipif(not HAS_GO, reason="needs Go and the Go program of a source checkout")

START = Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 2, 1))
SETTINGS = MixedSettings(
    election_tick=5,
    heartbeat_tick=1,
    max_size_per_msg=1 << 20,
    max_committed_size_per_ready=1 << 20,
    max_inflight_msgs=256,
    check_quorum=True,
    pre_vote=True,
    is_asynchronous=False,
    step_down_on_removal=True,
    batch_append=False,
    is_safe=True,
)


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    folder = tmp_path_factory.mktemp("go")
    return {release: build(str(folder), release) for release in RELEASES}


@pytest.fixture(params=list(RELEASES))
def process(request: pytest.FixtureRequest, programs: dict[str, str]) -> Iterator[GoProcess]:
    with GoProcess(programs[request.param], request.param) as started:
        yield started


# Real groups


@pytest.mark.long
@needs_go
def test_mixed_pyraft_and_etcd_groups_violate_no_invariant(process: GoProcess) -> None:
    results = [run(process, seed) for seed in range(1, 6)]
    assert [result.broken for result in results] == [""] * 5
    won = {name for result in results for name in result.counts if name.startswith("elections won by")}
    assert won == {"elections won by pyraft", f"elections won by etcd raft {process.release}"}


@pytest.mark.long
@needs_go
@pytest.mark.extended
def test_the_same_seed_gives_the_same_run(process: GoProcess, programs: dict[str, str]) -> None:
    with GoProcess(programs[process.release], process.release) as other:
        assert run(process, 7) == run(other, 7)
    assert run(process, 7).trace_hash != run(process, 8).trace_hash


@pytest.mark.long
@needs_go
def test_mixed_runs_do_not_depend_on_the_python_hash_seed() -> None:
    line = [sys.executable, "-m", "tests.simulators.mixed", "--library", "v3.7.0", "--runs", "2", "--jobs", "1"]
    root = Path(__file__).parents[3]
    told = [
        subprocess.run(
            line, cwd=root, env={"PYTHONHASHSEED": seed, **_path()}, capture_output=True, text=True, check=True
        )
        for seed in ("1", "2")
    ]
    assert told[0].stdout.rpartition("traces ")[2] == told[1].stdout.rpartition("traces ")[2]


def _path() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name != "PYTHONHASHSEED"}


@pytest.mark.long
@needs_go
def test_panic_of_an_etcd_node_is_returned_with_its_message(process: GoProcess) -> None:
    node = GoNode(process)
    node.start(1, SETTINGS, START)
    assert "index out of range" in node.append().panic  # there is no such work


@pytest.mark.long
@needs_go
def test_using_a_killed_etcd_process_raises_go_process_error_that_names_the_call_or_seed(process: GoProcess) -> None:
    process._process.kill()
    with pytest.raises(GoProcessError, match=r"ended at tick|gone"):
        GoNode(process).tick()
    with pytest.raises(GoProcessError, match="seed 3, "):
        run(process, 3)


# The command


@pytest.mark.long
@needs_go
def test_mixed_command_prints_the_number_of_groups_and_failures(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--library", "v3.7.0", "--runs", "3", "--jobs", "1"]) == 0
    told = capsys.readouterr().out
    assert "v3.7.0: 3 groups" in told
    assert "0 failures" in told


@pytest.mark.long
@needs_go
def test_violation_is_printed_with_the_command_that_reproduces_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, programs: dict[str, str]
) -> None:
    with GoProcess(programs["v3.7.0"], "v3.7.0") as process:
        broken = replace(run(process, 1), broken="one leader: made up")
    monkeypatch.setattr(mixed, "ProcessPoolExecutor", _InThisProcess)
    monkeypatch.setattr(mixed, "play", lambda *_: [broken])
    assert main(["--library", "v3.7.0", "--runs", "1"]) == 1
    told = capsys.readouterr().out
    assert "seed 1 violates an invariant: one leader: made up" in told
    assert "again: python -m tests.simulators.mixed --library v3.7.0 --seed 1 --runs 1" in told


@pytest.mark.long
@needs_go
def test_mixed_command_exits_1_if_a_required_scenario_never_occurs_in_a_large_number_of_runs(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, programs: dict[str, str]
) -> None:
    with GoProcess(programs["v3.7.0"], "v3.7.0") as process:
        one = run(process, 1)
    monkeypatch.setattr(mixed, "ProcessPoolExecutor", _InThisProcess)
    monkeypatch.setattr(mixed, "play", lambda _program, _release, seeds: [one] * len(seeds))
    assert main(["--library", "v3.7.0", "--runs", str(ENOUGH)]) == 1
    assert "v3.7.0: not reached: " in capsys.readouterr().out


def test_scenarios_that_never_occurred_are_listed_separately_for_each_raft_library() -> None:
    missing = unseen({"elections won by pyraft": 3}, ("pyraft", "the other"))
    assert "elections won by pyraft" not in missing
    assert {"elections won by the other", "MsgSnap to pyraft from the other"} <= {*missing}


@pytest.mark.parametrize("number", ["0", "-3"])
def test_mixed_command_refuses_a_run_count_below_one(number: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--runs", number])
    assert f"expected at least 1, got {number}" in capsys.readouterr().err


class _InThisProcess:
    def __init__(self, jobs: int) -> None:
        self.map = map

    def __enter__(self) -> _InThisProcess:
        return self

    def __exit__(self, *_: object) -> None:
        pass


def test_mixed_command_is_skipped_with_a_message_without_go(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "which", lambda _: None)
    assert main([]) == 0
    assert capsys.readouterr().out.startswith("skipped: a mixed group needs Go")


# Groups that owe something at the end, of this library alone


def three() -> Group:
    made = Group(Random(1), {id: PythonNode(Random(id)) for id in (1, 2, 3)}, START, dict.fromkeys((1, 2, 3), SETTINGS))
    made.found()
    return made


def test_group_without_faults_converges_and_answers_a_read_on_every_node() -> None:
    made = three()
    come_to_rest(made)
    assert {record.applied for record in made.checker.records.values()} == {made.checker.highest}
    assert made.answered == {1, 2, 3}


@pytest.mark.parametrize("what", ["write", "read_at", "deliver"])
def test_group_that_drops_writes_reads_or_messages_violates_liveness(
    what: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = three()
    monkeypatch.setattr(made, what, lambda *_: made.wire.clear() if what == "deliver" else None)
    with pytest.raises(ViolationError) as caught:
        come_to_rest(made)
    assert caught.value.invariant == "liveness"


def test_exception_in_a_pyraft_node_is_a_violation_that_names_the_event(monkeypatch: pytest.MonkeyPatch) -> None:
    made = three()

    def dies() -> Answer:
        raise ZeroDivisionError("a leader that dies")

    monkeypatch.setattr(made.peers[2], "tick", dies)
    with pytest.raises(ViolationError, match="node 2 died: ZeroDivisionError: a leader that dies") as caught:
        made.tick_all()
    assert caught.value.invariant == "health"
    assert made.recent[-1].startswith("tick 2: ZeroDivisionError")


# The invariants, each with a history that breaks it


def checker() -> Checker:
    made = Checker(START)
    for id in (1, 2, 3):
        made.join(id, START, id != 3)
    return made


def entry(index: int, term: int = 1, data: bytes = b"x") -> Entry:
    return Entry(term=term, index=index, data=data)


def two_leaders(made: Checker) -> None:
    made.check(1, Answer(role=LEADER, term=2))
    made.check(2, Answer(role=LEADER, term=2))


def logs_that_part(made: Checker) -> None:
    made.check(1, Answer(term=1, entries=[entry(3)]))
    made.check(2, Answer(term=1, entries=[entry(3, data=b"y")]))


def same_entry_after_another(made: Checker) -> None:
    made.check(1, Answer(term=3, entries=[entry(3, 1), entry(4, 3)]))
    made.check(2, Answer(term=3, entries=[entry(3, 2), entry(4, 3)]))


def states_that_part(made: Checker) -> None:
    made.check(1, Answer(commit=3, committed=[entry(3)]))
    made.check(2, Answer(commit=3, committed=[entry(3, 2)]))


def an_entry_left_out(made: Checker) -> None:
    made.check(1, Answer(commit=4, committed=[entry(4)]))


def an_applied_entry_replaced(made: Checker) -> None:
    made.check(1, Answer(term=1, commit=3, entries=[entry(3)], committed=[entry(3)]))
    made.check(1, Answer(term=2, commit=3, entries=[entry(3, 2)]))


def a_term_that_falls(made: Checker) -> None:
    made.check(1, Answer(term=3))
    made.check(1, Answer(term=2))


def a_commit_that_falls_on_disk(made: Checker) -> None:
    made.check(1, Answer(term=3, hard_state=HardState(3, 0, 5)))
    made.crashed(1)
    made.check(1, Answer(term=3, hard_state=HardState(3, 0, 4)))


def two_votes(made: Checker) -> None:
    made.check(1, Answer(term=3, hard_state=HardState(3, 1, 2)))
    made.check(1, Answer(term=3, hard_state=HardState(3, 2, 2)))


def changed(steps: str) -> Entry:
    return Entry(ENTRY_CONF_CHANGE_V2, 1, 3, encode_conf_change_v2(ConfChangeV2(parse_changes(steps))))


def another_configuration(made: Checker) -> None:
    made.check(1, Answer(commit=3, committed=[changed("v4")], confs=[ConfState((1, 2, 3))]))


def an_impossible_change(made: Checker) -> None:
    made.check(1, Answer(commit=3, committed=[changed("r1 r2 r3")], confs=[ConfState()]))


def an_old_read(made: Checker) -> None:
    made.check(2, Answer(commit=9))
    made.asks(1, b"r")
    made.check(1, Answer(reads=[(8, b"r")]))


def a_read_answered_twice(made: Checker) -> None:
    made.asks(1, b"r")
    made.check(1, Answer(reads=[(2, b"r"), (2, b"r")]))


def an_answer_to_an_earlier_life(made: Checker) -> None:
    made.asks(1, b"r")
    made.crashed(1)
    made.check(1, Answer(reads=[(2, b"r")]))


def an_answer_to_somebody_else(made: Checker) -> None:
    made.asks(2, b"r")
    made.check(3, Answer(reads=[(2, b"r")]))


def a_leader_without_a_committed_entry(made: Checker) -> None:
    made.check(1, Answer(term=1, commit=3, entries=[entry(3)], committed=[entry(3)]))
    made.check(2, Answer(term=2, role=LEADER))
    made.check(2, Answer(term=2, role=LEADER, entries=[entry(4, 2)]))


def a_snapshot_of_another_state(made: Checker) -> None:
    made.check(1, Answer(term=1, commit=3, entries=[entry(3)], committed=[entry(3)]))
    made.check(2, Answer(term=1, commit=3, snapshot=Snapshot(b"other", SnapshotMetadata(ConfState((1, 2, 3)), 3, 1))))


def a_snapshot_of_what_nobody_applied(made: Checker) -> None:
    made.check(2, Answer(term=1, commit=3, snapshot=Snapshot(b"", SnapshotMetadata(ConfState((1, 2, 3)), 9, 1))))


def a_snapshot_of_another_configuration(made: Checker) -> None:
    state = made.states[2][1]
    made.check(2, Answer(term=1, commit=2, snapshot=Snapshot(state, SnapshotMetadata(ConfState((1, 2)), 2, 1))))


def a_refused_message(made: Checker) -> None:
    made.check(1, Answer(error="refused: bad context: ..."))


def a_message_refused_as_a_call_may_be(made: Checker) -> None:
    made.check(1, Answer(error="CampaignRefusal.NOT_A_VOTER"), is_delivery=True)


def a_panic(made: Checker) -> None:
    made.check(1, Answer(panic="tocommit(9) is out of range"))


@pytest.mark.parametrize(
    ("invariant", "history"),
    [
        ("one leader", two_leaders),
        ("log matching", logs_that_part),
        ("log matching", same_entry_after_another),
        ("state machines", states_that_part),
        ("state machines", an_entry_left_out),
        ("state machines", an_applied_entry_replaced),
        ("state machines", a_snapshot_of_another_state),
        ("state machines", a_snapshot_of_what_nobody_applied),
        ("completeness", a_leader_without_a_committed_entry),
        ("promises", a_term_that_falls),
        ("promises", a_commit_that_falls_on_disk),
        ("promises", two_votes),
        ("membership", another_configuration),
        ("membership", an_impossible_change),
        ("membership", a_snapshot_of_another_configuration),
        ("reads", an_old_read),
        ("reads", a_read_answered_twice),
        ("reads", an_answer_to_an_earlier_life),
        ("reads", an_answer_to_somebody_else),
        ("health", a_refused_message),
        ("health", a_message_refused_as_a_call_may_be),
        ("health", a_panic),
    ],
    ids=lambda value: value.__name__ if callable(value) else value,
)
def test_checker_rejects_each_unsafe_history_and_names_the_raft_invariant_that_it_breaks(
    invariant: str, history: Callable[[Checker], None]
) -> None:
    with pytest.raises(ViolationError) as caught:
        history(checker())
    assert caught.value.invariant == invariant


def test_checker_allows_an_old_leader_to_lack_entries_committed_in_a_later_term() -> None:
    """Node 2 is elected in term 2. Node 1 then commits an entry in term 3. Node 2 still leads in term 2, and writes a
    different entry at the same index. Leader Completeness binds only leaders of later terms, so the invariant checker
    must accept this history.
    """
    made = checker()
    made.check(2, Answer(term=2, role=LEADER))
    made.check(1, Answer(term=3, commit=3, entries=[entry(3)], committed=[entry(3)]))
    made.check(2, Answer(term=2, role=LEADER, entries=[entry(3, 2)]))


@pytest.mark.parametrize("error", ["", "dropped: NO_LEADER", "peer not found: ...", "raft proposal dropped"])
def test_checker_accepts_a_valid_history_despite_dropped_proposal_and_peer_not_found_errors(error: str) -> None:
    made = checker()
    made.check(1, Answer(error=error, role=LEADER, term=2, commit=3, entries=[entry(3, 2)], committed=[entry(3, 2)]))
    made.asks(1, b"r")
    made.check(1, Answer(role=LEADER, term=2, commit=3, reads=[(3, b"r")]))
    made.check(2, Answer(term=2, commit=3, entries=[entry(3, 2)], committed=[entry(3, 2)]))
    made.check(3, Answer(reads=[(3, b"r")]))
