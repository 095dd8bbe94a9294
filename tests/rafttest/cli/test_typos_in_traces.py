"""Rewriting stores what the nodes did, and never the error of a mistyped command."""

import shutil
from pathlib import Path

import pytest

import rafttest
from rafttest import CommandError, InteractionEnv, run_trace
from rafttest.__main__ import main
from rafttest.generate.random_script import main as generate

CLUSTER = "add-nodes 3 voters=(1,2,3) index=2\n----\n\n"
TRACE = Path("a.txt")


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("tool", ["replay", "compare"])
@pytest.mark.parametrize(
    ("commands", "error"),
    [
        ("add-nodes 3 voters=(1,2,3)\n----\n\ncampaign 1", "index must be specified"),
        ("add-nodes 1 read-only=never", "invalid read-only option"),
        ("log-level off", "log levels must be"),
        (CLUSTER + "stabilize log-level=off", "log levels must be"),
        (CLUSTER + "log-level none\n----\n\ncompact 1 two", "invalid syntax"),
        (CLUSTER + f"compact 1 {2**64}", "value out of range"),
        (CLUSTER + "report-unreachable 1", "exactly two node indexes"),
        (CLUSTER + "propose-conf-change 1\nadd 4", "unknown input: add"),
        (CLUSTER + "propose-conf-change 1 mode=joint\nv4", "unknown command mode"),
        (CLUSTER + "propose-conf-change 1 v1=yes\nv4", "ParseBool"),
        (CLUSTER + "propose-conf-change 1 transition=later\nv4", "unknown transition"),
        (CLUSTER + "propose-conf-change 1 v1=true\nv4 v5", "only have one operation"),
        ("simple\nv", "unknown token"),
        ("enter-joint\nvx", "invalid syntax"),
        ("leave-joint\nv1", "takes no input"),
    ],
)
def test_rewrite_reports_a_typo_and_leaves_the_trace_unchanged(tool, commands, error, capsys):
    TRACE.write_text(text := f"{commands}\n----\n")
    assert main([tool, "--rewrite", "a.txt"]) == 1
    assert TRACE.read_text() == text
    shown = capsys.readouterr().out
    assert error in shown
    assert "not rewritten: correct the command" in shown


def test_mistyped_command_in_one_trace_does_not_keep_other_traces_from_being_rewritten():
    TRACE.write_text("log-level off\n----\n")
    Path("b.txt").write_text(CLUSTER)
    assert main(["replay", "--rewrite", "."]) == 1
    assert run_trace("b.txt").matches()


@pytest.mark.parametrize("tool", ["replay", pytest.param("compare", marks=pytest.mark.long)])
def test_rewrite_keeps_an_expected_error_message_and_fills_in_missing_output(tool):
    if tool == "compare" and shutil.which("go") is None:
        pytest.skip("needs Go")
    text = "add-nodes 1 index=1\n----\nindex must be specified as > 1 due to bootstrap\n\nraft-state\n----\n"
    TRACE.write_text(text)
    assert main([tool, "--rewrite", "a.txt"]) == 0
    assert TRACE.read_text() == text + "ok\n"
    assert run_trace(TRACE).matches()


@pytest.mark.parametrize(
    ("commands", "refusal"),
    [
        (CLUSTER + "propose 1 x", "raft proposal dropped"),
        (CLUSTER + "compact 1 1", "requested index is unavailable due to compaction"),
        ("leave-joint", "can't leave a non-joint config"),
    ],
)
def test_rewrite_stores_a_raft_error_as_expected_output(commands, refusal):
    TRACE.write_text(f"{commands}\n----\n")
    assert main(["replay", "--rewrite", "a.txt"]) == 0
    assert TRACE.read_text().endswith(f"----\n{refusal}\n")


def test_rewrite_of_a_randomly_generated_trace_stores_an_invalid_argument_error_as_expected_output():
    generate(["--out", "."])
    (path,) = Path().iterdir()
    path.write_text("log-level loud\n----\n")
    assert main(["replay", "--rewrite", "."]) == 0
    assert "log levels must be" in path.read_text()


@pytest.mark.parametrize("command", ["propose 1 x=1", "read-index 1 x=1"])
def test_propose_and_read_index_commands_refuse_an_argument_containing_an_equals_sign(command):
    with pytest.raises(CommandError, match="argument cannot contain '='"):
        InteractionEnv().handle(command)


@pytest.mark.parametrize("tool", ["replay", pytest.param("compare", marks=pytest.mark.long)])
def test_folder_replay_ignores_generated_html_pages_and_images(tool):
    shutil.copy(Path(rafttest.__file__).parent / "trace" / "election.txt", TRACE)
    assert main(["view", "a.txt"]) == 0
    Path("screenshot.png").write_bytes(b"\x89PNG\r\n")
    assert main([tool, "."]) == 0
