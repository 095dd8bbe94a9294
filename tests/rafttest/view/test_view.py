"""The viewer builds timelines from traces, seeds and recordings, and writes them as HTML pages."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import pytest

from pyraft import Config, InvariantError, MemoryStorage, Peer, Role
from raftpb import codec
from raftpb.confchange import ConfChange
from raftpb.enums import ADD_NODE, MessageType
from raftpb.message import Entry, HardState, Message, Snapshot
from rafttest.__main__ import main
from rafttest.record import RecordingNode, calls, output
from rafttest.seeds.violation import Violation
from rafttest.sim.core.checker.safety import Checker
from rafttest.sim.core.run import SimResult, run
from rafttest.sim.core.timeline import timeline_of_seed
from rafttest.trace.file import MalformedTraceError
from rafttest.trace.interaction.node import InteractionNode
from rafttest.view.encoding import FIELDS, encode
from rafttest.view.from_recording import timeline_of_recording
from rafttest.view.from_trace import timeline_of_trace
from rafttest.view.log import SharedLog
from rafttest.view.page import page
from rafttest.view.timeline import WORLD, Event, Kind, NodeState, Recorder, Timeline

ROOT = Path(__file__).parents[3]


def steps(*commands: str) -> str:
    """A trace of commands, none of which says anything."""
    return "\n".join(f"{command}\n----\nok\n" for command in commands)


ELECTION = "# Three nodes, of which one is elected.\n" + steps(
    "add-nodes 3 voters=(1,2,3) index=10",
    "log-level none",
    "campaign 1",
    "stabilize",
    "# Only 2 hears of it.\npropose 1 hello",
    "process-ready 1",
    "deliver-msgs 2 drop=(3)",
)


@pytest.fixture
def election(tmp_path: Path) -> Timeline:
    return of_text(tmp_path, ELECTION)


def of_text(folder: Path, text: str, name: str = "trace.txt") -> Timeline:
    (folder / name).write_text(text, encoding="utf-8")
    return timeline_of_trace(folder / name)


def last_state(timeline: Timeline, node: int) -> NodeState:
    return [event.state for event in timeline.events if event.node == node and event.state is not None][-1]


def texts(entries: Iterable[Entry]) -> list[str]:
    return [f"{entry.term}/{entry.index} {entry.data.decode()}" for entry in entries]


def first(timeline: Timeline, kind: Kind, node: int) -> Event:
    return next(event for event in timeline.events if event.kind is kind and event.node == node)


# -- traces


def test_trace_timeline_shows_the_campaign_vote_requests_and_new_leader(election: Timeline) -> None:
    asked = first(election, Kind.REQUEST, 1)
    assert asked.text == "campaign 1"
    assert asked.state is not None
    assert (asked.state.role, asked.state.term, asked.state.vote) == (Role.StateCandidate, 1, 1)
    votes = [
        event for event in election.of_kind(Kind.SEND) if election.messages[event.message or 0].type.name == "MsgVote"
    ]
    assert [event.node for event in votes] == [1, 1]
    elected = next(event for event in election.events if event.state and event.state.role is Role.StateLeader)
    assert elected.kind is Kind.RECEIVE
    assert election.messages[elected.message or 0].type.name == "MsgVoteResp"


def test_trace_timeline_ends_with_the_log_and_indexes_of_each_node(election: Timeline) -> None:
    assert election.nodes == [1, 2, 3]
    leader, follower, other = (last_state(election, node) for node in election.nodes)
    assert texts(leader.log) == texts(follower.log) == ["1/11 ", "1/12 hello"]
    assert texts(other.log) == ["1/11 "]
    assert (leader.first, leader.last, leader.commit, leader.applied, leader.stable) == (11, 12, 11, 11, 12)
    assert (follower.stable, follower.leader) == (11, 1)
    assert [(one.id, one.match) for one in leader.followers] == [(2, 11), (3, 11)]
    assert leader.conf == "voters=(1 2 3)"


def test_every_sent_message_of_a_trace_is_received_lost_or_refused(election: Timeline) -> None:
    sent = {event.message: event for event in election.of_kind(Kind.SEND)}
    ends = [event for event in election.events if event.kind in {Kind.RECEIVE, Kind.LOSE, Kind.REFUSE}]
    assert len(sent) == len(ends) == len(election.messages)
    (lost,) = election.of_kind(Kind.LOSE)
    assert (lost.node, lost.text) == (3, "dropped")
    assert sent[lost.message].node == 1


def test_timeline_has_a_section_for_each_command_that_produced_events(election: Timeline) -> None:
    assert [(one.title, one.comment) for one in election.sections] == [
        ("add-nodes 3 voters=(1,2,3) index=10", "Three nodes, of which one is elected."),
        ("campaign 1", ""),
        ("stabilize", ""),
        ("propose 1 hello", "Only 2 hears of it."),
        ("process-ready 1", ""),
        ("deliver-msgs 2 drop=(3)", ""),
    ]
    assert [election.events[one.event].moment for one in election.sections] == [1, 3, 4, 5, 6, 7]


def test_timeline_shows_a_failed_request_together_with_its_error_message(tmp_path: Path) -> None:
    timeline = of_text(tmp_path, steps("add-nodes 1 voters=(1) index=10", "propose 1 early"))
    assert first(timeline, Kind.REQUEST, 1).text == "propose 1 early\nraft proposal dropped"
    assert timeline.events[-1].kind is Kind.NOTE
    assert "expects another output of propose 1 early" in timeline.events[-1].text


def test_timeline_shows_the_storage_responses_of_asynchronous_writes(tmp_path: Path) -> None:
    timeline = of_text(
        tmp_path,
        steps("add-nodes 1 voters=(1) index=10 async-storage-writes=true", "log-level none", "campaign 1", "stabilize"),
    )
    assert {"MsgStorageAppendResp of its own storage", "MsgStorageApplyResp of its own storage"} <= {
        event.text for event in timeline.of_kind(Kind.ANSWER)
    }
    assert last_state(timeline, 1).applied == 11


def test_trace_timeline_shows_a_snapshot_installation_with_its_index(tmp_path: Path) -> None:
    timeline = timeline_of_trace(ROOT / "tests/traces/interaction/compaction_and_snapshot.txt")
    (installed,) = timeline.of_kind(Kind.SNAPSHOT)
    assert installed.state is not None
    assert installed.text == f"installs a snapshot at {installed.state.first - 1}"


def test_timeline_shows_a_restart_as_crash_and_start_events_that_lose_an_unsaved_vote() -> None:
    timeline = timeline_of_trace(ROOT / "tests/traces/interaction/restart_before_save.txt")
    at = timeline.events.index(timeline.of_kind(Kind.CRASH)[0])
    assert [
        (event.kind, event.node, event.state.is_up, event.state.vote)
        for event in timeline.events[at - 1 : at + 2]
        if event.state is not None
    ] == [(Kind.RECEIVE, 3, True, 1), (Kind.CRASH, 3, False, 0), (Kind.START, 3, True, 0)]


def test_invariant_error_in_a_node_becomes_a_violation_event(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(self: InteractionNode, state: HardState | None, entries: list[Entry], snapshot: Snapshot | None) -> None:
        raise InvariantError("made up")

    monkeypatch.setattr(InteractionNode, "process_append", fail)
    timeline = of_text(tmp_path, ELECTION)
    assert {(event.node, event.text) for event in timeline.of_kind(Kind.VIOLATION)} >= {
        (WORLD, "InvariantError: made up")
    }


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        (steps("vote cfg=(1,2) votes=(y,_)"), "only such traces can be viewed"),
        ("", "there is no command in this file"),
        (steps("campaign 1"), "there is no node 1"),
    ],
    ids=["another kind", "empty", "impossible"],
)
def test_viewing_an_empty_invalid_or_nodeless_trace_raises_malformed_trace_error(
    tmp_path: Path, text: str, complaint: str
) -> None:
    with pytest.raises(MalformedTraceError, match=complaint):
        of_text(tmp_path, text)


# -- seeds


def eventful(result: SimResult) -> bool:
    """A run of moderate length that has what these tests want to see."""
    counts = result.counts
    is_faulty = "crashes" in counts and "messages lost" in counts and ("clogs" in counts or "partitions" in counts)
    return is_faulty and result.events < 12_000 and result.violation is None


@pytest.fixture(scope="module")
def chosen() -> SimResult:
    """The first eventful run, whatever the simulator draws by now."""
    return next(result for result in map(run, range(1, 100)) if eventful(result))


@pytest.fixture(scope="module")
def watched(chosen: SimResult) -> tuple[Timeline, SimResult]:
    return timeline_of_seed(chosen.options.seed)


@pytest.fixture(scope="module")
def simulated(watched: tuple[Timeline, SimResult]) -> Timeline:
    return watched[0]


@pytest.mark.long
def test_recording_a_timeline_does_not_change_the_simulation_result(
    chosen: SimResult, watched: tuple[Timeline, SimResult]
) -> None:
    assert watched[1] == chosen


@pytest.mark.long
@pytest.mark.parametrize(
    "kind", ["start", "crash", "tick", "request", "send", "receive", "lose", "ready", "write", "apply", "fault"]
)
def test_simulation_timeline_has_events_of_each_common_kind(simulated: Timeline, kind: str) -> None:
    assert simulated.of_kind(Kind(kind))


@pytest.mark.long
def test_timeline_places_the_receipt_or_loss_of_each_message_after_its_send_event(simulated: Timeline) -> None:
    sent = {event.message: at for at, event in enumerate(simulated.events) if event.kind is Kind.SEND}
    for at, event in enumerate(simulated.events):
        if event.kind in {Kind.RECEIVE, Kind.REFUSE, Kind.LOSE}:
            begin = sent[event.message]
            assert begin < at
            assert simulated.events[begin].moment < event.moment


@pytest.mark.long
def test_timeline_timestamps_never_decrease(simulated: Timeline) -> None:
    moments = [event.moment for event in simulated.events]
    assert moments == sorted(moments)
    assert simulated.moments_per_tick == 100


@pytest.mark.long
def test_start_and_crash_events_of_a_node_alternate(simulated: Timeline) -> None:
    for node in simulated.nodes:
        lives = [event for event in simulated.events if event.node == node and event.kind in {Kind.START, Kind.CRASH}]
        assert [event.kind for event in lives[::2]] == [Kind.START] * len(lives[::2])
        assert [event.kind for event in lives[1::2]] == [Kind.CRASH] * len(lives[1::2])
        assert [event.text for event in lives if event.kind is Kind.START][1:] == ["restart"] * ((len(lives) - 1) // 2)
        assert all(event.state is not None and not event.state.is_up for event in lives[1::2])


@pytest.mark.long
def test_node_goes_down_only_at_a_crash_or_failure_event(simulated: Timeline) -> None:
    was_up: dict[int, bool] = {}
    for event in simulated.events:
        if event.state is not None:
            fell = was_up.get(event.node, False) and not event.state.is_up
            assert not fell or event.kind is Kind.CRASH or event.text.startswith("fail")
            was_up[event.node] = event.state.is_up


@pytest.mark.long
def test_node_states_in_a_simulation_timeline_have_consistent_logs_and_indexes(simulated: Timeline) -> None:
    before: dict[int, NodeState] = {}
    for event in simulated.events:
        state = event.state
        if state is None:
            assert event.node == WORLD
            continue
        known = before.get(event.node)
        assert state.first - 1 <= state.commit <= state.last or not state.is_up
        assert [entry.index for entry in state.log] == list(range(state.first, state.last + 1))
        if known is not None and known.is_up and state.is_up:
            assert known.term <= state.term
            assert known.commit <= state.commit
            assert known.applied <= state.applied
        before[event.node] = state


def test_violation_is_the_last_event_of_a_simulation_timeline(monkeypatch: pytest.MonkeyPatch) -> None:
    def elected(self: Checker, n: int, term: int, last: int, index: int, term_there: int | None) -> None:
        raise Violation("S8", f"made up for node {n}")

    monkeypatch.setattr(Checker, "elected", elected)
    timeline, result = timeline_of_seed(9)
    assert str(result.violation).startswith("S8: made up")
    assert (timeline.events[-1].kind, timeline.events[-1].text) == (Kind.VIOLATION, str(result.violation))


# -- recordings


def record(folder: Path) -> Path:
    """One of two founding nodes, whose peer votes for it; the file of what it recorded."""
    storage = MemoryStorage()
    node = RecordingNode(Config(id=1, storage=storage, pre_vote=False, check_quorum=False), folder)

    def settle() -> None:
        while node.has_ready():
            ready = node.ready()
            storage.append(ready.entries)
            if ready.hard_state is not None:
                storage.set_hard_state(ready.hard_state)
            for entry in ready.committed_entries:
                if entry.index <= 2:
                    node.apply_conf_change(ConfChange(ADD_NODE, entry.index))
            node.advance()

    node.bootstrap([Peer(1), Peer(2)])
    settle()
    node.note("now it campaigns")
    node.campaign()
    settle()
    node.step(Message(MessageType.MsgVoteResp, to=1, from_=2, term=2))
    settle()
    node.step(Message(MessageType.MsgAppResp, to=1, from_=2, term=2, index=3))
    settle()
    node.tick()
    settle()
    node.close()
    (segment,) = folder.iterdir()
    return segment


def test_timeline_of_a_recording_lists_peers_but_has_events_only_for_the_recorded_node(tmp_path: Path) -> None:
    timeline = timeline_of_recording(record(tmp_path))
    assert (timeline.witness, timeline.nodes, timeline.unit) == (1, [1, 2], "input")
    assert {event.node for event in timeline.events} == {1}
    state = last_state(timeline, 1)
    assert (state.role, state.term, state.commit, state.applied, state.last) == (Role.StateLeader, 2, 3, 3, 3)
    assert [entry.index for entry in state.log] == [1, 2, 3]
    received = [timeline.messages[event.message or 0].type.name for event in timeline.of_kind(Kind.RECEIVE)]
    assert received == ["MsgVoteResp", "MsgAppResp"]
    sent = [timeline.messages[event.message or 0].type.name for event in timeline.of_kind(Kind.SEND)]
    assert sent == ["MsgVote", "MsgApp", "MsgApp", "MsgHeartbeat"]
    assert [section.title for section in timeline.sections] == ["segment 1", "now it campaigns"]


def test_timeline_of_a_recording_ends_with_a_violation_if_the_replay_differs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    segment = record(tmp_path)
    silent = replace(calls.READY, encode_output=output.of_nothing)
    monkeypatch.setitem(calls.CALLS, calls.READY.kind, silent)
    timeline = timeline_of_recording(segment)
    assert timeline.events[-1].kind is Kind.VIOLATION
    assert timeline.events[-1].text.startswith("the replay differs at input 2\nrecorded:\nReady ")


# -- the page


def data_of(text: str) -> dict[str, list[object]]:
    """What the page reads."""
    found = re.search(r'<script type="application/json" id="data">(.*?)</script>', text, re.DOTALL)
    assert found is not None
    data = json.loads(found[1])
    assert isinstance(data, dict)
    return data


def decoded_log(data: dict[str, list[object]], number: int) -> list[tuple[object, object]]:
    """Term and index of each entry of a log, put together as FIELDS says; a second opinion on the page's own."""
    entries: list[object] = []
    chain: list[int] = []
    while number >= 0:
        chain.append(number)
        number = int(str(row(data, "logs", number)["parent"]))
    first_before = 0
    for one in reversed(chain):
        log = row(data, "logs", one)
        first_index, keep, runs = int(str(log["first"])), int(str(log["keep"])), log["runs"]
        entries = entries[first_index - first_before : keep - first_before + 1] if keep >= first_index else []
        assert isinstance(runs, list)
        entries += [number for begin, count in runs for number in range(begin, begin + count)]
        first_before = first_index
    rows = [row(data, "entries", int(str(entry))) for entry in entries]
    return [(one["term"], one["index"]) for one in rows]


def row(data: dict[str, list[object]], table: str, number: int) -> dict[str, object]:
    values = data[table][number]
    assert isinstance(values, list)
    return dict(zip(FIELDS[table].split(" "), values, strict=True))


@pytest.mark.long
def test_html_page_embeds_every_event_and_node_state_of_its_timeline(simulated: Timeline) -> None:
    data = data_of(page(simulated))
    assert len(data["events"]) == len(simulated.events)
    for at, event in enumerate(simulated.events):
        told = row(data, "events", at)
        assert data["strings"][int(str(told["kind"]))] == event.kind
        assert (told["moment"], told["node"]) == (event.moment, event.node)
        if event.state is not None:
            state = row(data, "states", int(str(told["state"])))
            assert [state[name] for name in ("term", "commit", "first")] == [
                event.state.term,
                event.state.commit,
                event.state.first,
            ]
            if at % 53 == 0:  # decoding a log is slow
                log = [(entry.term, entry.index) for entry in event.state.log]
                assert decoded_log(data, int(str(state["log"]))) == log


def test_page_encodes_overwritten_and_compacted_logs_without_loss() -> None:
    old = tuple(Entry(term=1, index=index) for index in range(1, 6))
    new = (*old[:2], *(Entry(term=2, index=index) for index in range(3, 8)))
    compacted = new[4:]
    timeline = Timeline("made up", nodes=[1])
    for log in (old, new, compacted, (), old):
        state = NodeState(
            is_up=True,
            role=Role.StateFollower,
            term=2,
            vote=0,
            leader=0,
            commit=0,
            applied=0,
            stable=0,
            log=SharedLog(log[0].index if log else 9, log),
            conf="",
        )
        timeline.events.append(Event(Kind.NOTE, 0, 1, state=state))
    data = data_of(page(timeline))
    for number, log in enumerate((old, new, compacted, (), old)):
        assert decoded_log(data, number) == [(entry.term, entry.index) for entry in log]
    assert encode(timeline)["logs"][1] == [0, 1, 2, [[5, 5]]]  # type: ignore[index]


HOSTILE = "</script><script>hacked()</script><!--<script>{{script}}\u2028&amp;"


def test_html_in_trace_text_and_title_is_escaped_in_the_page(tmp_path: Path) -> None:
    timeline = of_text(tmp_path, f"# {HOSTILE}\n" + steps("add-nodes 1 voters=(1) index=10", f"propose 1 {HOSTILE}"))
    timeline.title = "<b>& {{data}}"
    text = page(timeline)
    assert len(re.findall(r"<script", text)) == len(re.findall(r"</script", text)) == 2
    assert "<!--" not in text
    assert "<title>&lt;b&gt;&amp; {{data}}</title>" in text
    data = data_of(text)
    assert any(HOSTILE in str(string) for string in data["strings"])
    assert str(data["title"]) == "<b>& {{data}}"


def test_page_loads_no_external_resources(election: Timeline) -> None:
    text = page(election)
    assert re.findall(r"""(?:src|href)\s*=\s*["'](?!#)""", text) == []
    assert "default-src 'none'" in text
    assert "@import" not in text
    assert "url(" not in text


@pytest.mark.long
@pytest.mark.parametrize("hash_seed", ["0", "1"])
def test_view_command_writes_an_identical_page_for_the_same_input_in_another_process(
    tmp_path: Path, hash_seed: str
) -> None:
    trace = tmp_path / "trace.txt"
    trace.write_text(ELECTION, encoding="utf-8")
    for name, arguments in {"trace": [str(trace)], "seed": ["--seed", "9"]}.items():
        here, there = tmp_path / f"{name}-here.html", tmp_path / f"{name}-there.html"
        assert main(["view", *arguments, "-o", str(here)]) == 0
        subprocess.run(
            [sys.executable, "-m", "rafttest", "view", *arguments, "-o", str(there)],
            env={"PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
            check=True,
            capture_output=True,
        )
        assert here.read_bytes() == there.read_bytes()


# -- the command


def test_view_command_prints_the_page_path_and_event_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "election.txt").write_text(ELECTION, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    assert main(["view", "election.txt", "--event", "7"]) == 0
    assert re.fullmatch(r"election.txt.html#event=7: \d+ events of 3 nodes\n", capsys.readouterr().out)
    assert main(["view", str(record(tmp_path / "recording")), "-o", "node.html"]) == 0
    assert (tmp_path / "node.html").is_file()


@pytest.mark.posix
def test_new_page_and_screenshot_are_private_and_an_old_page_keeps_its_mode(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("election.txt").write_text(ELECTION, encoding="utf-8")
    Path("browser").write_text('#!/bin/sh\nfor one; do case $one in --screenshot=*) : >"${one#*=}";; esac; done\n')
    Path("browser").chmod(0o700)
    monkeypatch.setattr("rafttest.cli.view.find_chromium", lambda: "./browser")
    previous = os.umask(0)
    try:
        Path("old.html").touch(0o640)
        assert main(["view", "election.txt", "-o", "new.html", "--screenshot", "new.png"]) == 0
        assert main(["view", "election.txt", "-o", "old.html"]) == 0
    finally:
        os.umask(previous)
    assert [Path(name).stat().st_mode & 0o777 for name in ("new.html", "new.png", "old.html")] == [0o600, 0o600, 0o640]
    assert Path("old.html").read_bytes() == Path("new.html").read_bytes()


def test_viewing_a_directory_shows_its_only_recording(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    segment = record(Path("recording"))
    Path("recording/notes.txt").write_text("This is no trace.")
    assert main(["view", "recording", "-o", str(segment)]) == 2
    assert main(["view", "recording", "-o", "directory.html"]) == 0
    assert main(["view", str(segment), "-o", "file.html"]) == 0
    assert Path("directory.html").read_bytes() == Path("file.html").read_bytes()


@pytest.mark.parametrize(
    ("names", "code", "said"),
    [
        (["a.txt", "README.md"], 0, "a.txt.html: "),
        ([], 2, "there is no recording or trace"),
        (["a.txt", "b.txt"], 2, "has 2; name one of them: a.txt, b.txt\n"),
        ([f"{number:02}.rec" for number in range(21)], 2, "19.rec, ...\n"),
    ],
)
def test_viewing_a_directory_exits_2_unless_it_holds_exactly_one_trace_or_recording(
    names, code, said, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    for name in names:
        Path(name).write_text(ELECTION, encoding="utf-8")
    assert main(["view", "."]) == code
    assert said in "".join(capsys.readouterr())
    assert main(["view", ".", "--seed", "7"]) == 2
    assert "either a file or --seed" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        ([], "give either a file or --seed"),
        (["trace.txt", "--seed", "1"], "give either a file or --seed"),
        (["missing.txt"], "No such file"),
        (["trace.txt", "--event", "9999"], "there is no event 9999; they go from 0 to"),
        (["damaged.rec"], "this is not a recording"),
        (["trace.txt", "--screenshot", "a.png", "--size", "wide"], "--size is WIDTHxHEIGHT|on PATH"),
    ],
    ids=["neither", "both", "missing", "no such event", "damaged", "size"],
)
def test_view_command_exits_2_with_a_reason_for_invalid_arguments(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    arguments: list[str],
    complaint: str,
) -> None:
    (tmp_path / "trace.txt").write_text(ELECTION, encoding="utf-8")
    (tmp_path / "damaged.rec").write_bytes(b"nothing")
    monkeypatch.chdir(tmp_path)
    assert main(["view", *arguments]) == 2
    assert re.search(complaint, capsys.readouterr().err)


# Messages that are alike


def heartbeat(term: int = 1) -> Message:
    return Message(MessageType.MsgHeartbeat, 1, 2, term)


def test_timeline_does_not_merge_identical_messages_received_from_unrecorded_peers() -> None:
    """A recording of one node has no send events of its peers to match received messages with. The timeline must
    therefore treat each received message as a new one, even if it equals an earlier one.
    """
    recorder = Recorder(Timeline(""), lambda _: None)
    events = [recorder.came_from_outside(Kind.RECEIVE, moment, heartbeat(), "", 1) for moment in range(3)]
    assert [event.message for event in events] == [0, 1, 2]


def test_timeline_links_a_received_message_to_its_send_event_by_identity_or_else_by_equality() -> None:
    recorder = Recorder(Timeline(""), lambda _: None)
    sent = heartbeat()
    recorder.sent(0, sent)
    recorder.sent(1, heartbeat())
    assert recorder.arrived(Kind.RECEIVE, 2, sent).message == 0
    assert recorder.arrived(Kind.RECEIVE, 3, heartbeat()).message == 1
    assert recorder.arrived(Kind.LOSE, 4, heartbeat(2)).message == 2


def test_timeline_encodes_each_received_message_once_however_many_messages_came_before(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    encoded = 0
    encode_one = codec.encode_message

    def counting(m: Message) -> bytes:
        nonlocal encoded
        encoded += 1
        return encode_one(m)

    monkeypatch.setattr(codec, "encode_message", counting)
    recorder = Recorder(Timeline(""), lambda _: None)
    for moment in range(500):
        recorder.came_from_outside(Kind.RECEIVE, moment, heartbeat(), "", 1)
        recorder.arrived(Kind.RECEIVE, moment, heartbeat())
    assert encoded == 1000
