"""Ten times the input costs about ten times the work. The tests count bytes, and lines of Python that are run."""

import gc
import sys
import tracemalloc
from functools import partial
from pathlib import Path

import pytest
from recordings import Alone, play_all

import rafttest
from raftpb.message import Entry, Message, MessageType
from rafttest import run_trace
from rafttest.__main__ import main
from rafttest.linearizability import Get, KeyValue, Operation, Put, check
from rafttest.loop_sim import Program
from rafttest.view.encoding import encode
from rafttest.view.timeline import Timeline

pytestmark = pytest.mark.slow

KIT = str(Path(rafttest.__file__).parent)


def lines_run_by(work):
    """Return how many lines of the test kit `work` runs."""
    lines = 0

    def trace(frame, event, _):
        nonlocal lines
        lines += event == "line"
        return trace if frame.f_code.co_filename.startswith(KIT) else None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return lines


def peak_bytes_of(work):
    gc.collect()  # It empties the free lists, whose tuples tracemalloc would not count.
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("count", [50, 500])
def test_recording_of_a_burst_has_a_few_times_its_bytes_and_replays(count, tmp_path):
    alone = Alone(tmp_path, segment_bytes=4096, total_bytes=1 << 30)
    alone.lead()
    for _ in range(count):
        alone.node.propose(bytes(4096))
    alone.work()
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 2.5 * count * 4096
    for _ in range(count + 10):
        alone.node.propose(bytes(4096))
        alone.work()
    alone.node.close()
    files = list(tmp_path.iterdir())
    assert len(files) > 5, "segments end again"
    for file in files:
        play_all(file)


def history(rounds, lost):
    """Writes and reads in turn. `lost` says which writes have no answer."""
    made = [Operation(Put("k", "never seen"), None, -1)] if lost == "one without effect" else []
    for at in range(rounds):
        put = Operation(Put("k", at), None, at) if lost == "all" else Operation(Put("k", at), None, at, at + 0.1)
        made += [put, Operation(Get("k"), at, at + 0.2, at + 0.3)]
    return made


def check_legal(operations):
    assert check(KeyValue(), operations)


@pytest.mark.parametrize("lost", ["none", "one without effect", "all"])
def test_steps_of_the_linearizability_checker_grow_with_the_history(lost):
    few, many = (lines_run_by(partial(check_legal, history(rounds, lost))) for rounds in (100, 1000))
    assert many < 12 * few


@pytest.mark.parametrize("lost", ["none", "one without effect"])
def test_memory_of_the_linearizability_checker_grows_with_the_history(lost):
    few, many = (peak_bytes_of(partial(check_legal, history(rounds, lost))) for rounds in (1000, 10_000))
    assert many < 15 * few


@pytest.mark.parametrize(
    "commands",
    [
        ["stabilize 1 2"],
        ["process-ready 1", "deliver-msgs 2", "process-ready 2", "deliver-msgs 1 count=1"],
        ["process-ready 1", "deliver-msgs drop=(2)", "restart 2"],
    ],
    ids=["stabilize", "deliver", "drop and restart"],
)
def test_commands_of_a_trace_do_not_pay_for_the_messages_of_an_absent_node(commands, tmp_path, monkeypatch):
    def lines(rounds):
        script = ["log-level none", "add-nodes 3 voters=(1,2,3) index=2", "campaign 1", "stabilize"]
        script += ["tick-heartbeat 1", *commands] * rounds
        Path("absent.txt").write_text("".join(f"{command}\n----\n\n" for command in script))
        assert main(["replay", "--rewrite", "absent.txt"]) == 0
        return lines_run_by(partial(run_trace, "absent.txt"))

    monkeypatch.chdir(tmp_path)
    assert lines(400) < 11 * lines(40)


def timeline_with(data, **options):
    """Ten messages that all carry the same entry, and have its data as their context."""
    message = Message(MessageType.MsgApp, to=2, from_=1, entries=[Entry(term=1, index=1, data=data)], context=data)
    return Timeline("", messages=[message] * 10, **options)


@pytest.mark.parametrize("options", [{}, {"describe_data": partial(Program.describe, None)}], ids=["view", "sim-loop"])
@pytest.mark.parametrize("character", ["a", "\U0001f600"], ids=["one byte", "four bytes"])
def test_viewer_quotes_only_the_start_of_an_entry_or_a_context(character, options):
    timeline = timeline_with(character.encode() * 1_000_000, **options)
    assert peak_bytes_of(partial(encode, timeline)) < 200_000
    encoded, shown = encode(timeline), f'"{character * 198}\u2026'
    assert encoded["entries"][0][-1] == shown
    assert shown in encoded["strings"]


def test_viewer_gives_a_programs_describe_all_data_of_each_entry_once():
    given = []
    encode(timeline_with(bytes(5000), describe_data=lambda data: given.append(data) or "text"))
    assert given == [bytes(5000)]
