"""The command line handles trace and result files that have Windows encodings or are very long."""

import cProfile
import pstats

import pytest

from rafttest.__main__ import main
from rafttest.trace.comparison import unified_diff
from rafttest.trace.file import MalformedTraceError, parse_trace
from rafttest.view.from_trace import timeline_of_trace
from rafttest.view.page import page

START = ["log-level none", "add-nodes 3 voters=(1,2,3) index=10", "campaign 1", "stabilize"]


def trace(commands):
    return "".join(f"{one}\n----\nok\n\n" for one in commands)


def calls(work):
    profile = cProfile.Profile()
    profile.runcall(work)
    return pstats.Stats(profile).total_calls


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_windows_encoded_trace_at_a_tilde_path_can_be_replayed_and_viewed(tmp_path, monkeypatch, capsys, encoding):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "trace.txt").write_text(trace(START).replace("\n", " \r\n"), encoding=encoding)
    assert main(["replay", "~/trace.txt\r"]) == 0
    assert "1 of 1 traces match" in capsys.readouterr().out
    assert main(["view", "~/trace.txt", "--output=~/page.html"]) == 0
    assert (tmp_path / "page.html").is_file()


@pytest.mark.parametrize("line", ["add-nodes 1 voters=({}", "add-nodes {}", "campaign {}", "x{}", "stabilize {}=1"])
@pytest.mark.parametrize("command", [["replay"], ["view", "--output=page.html"]])
def test_very_long_invalid_trace_line_exits_2_with_an_error_under_600_characters(
    tmp_path, monkeypatch, capsys, command, line
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "trace.txt").write_text(trace([*START, line.format("1" * 10_000)]))
    assert main([*command, "trace.txt"]) == 2
    said = capsys.readouterr().err
    assert "trace.txt:17: " in said
    assert len(said) < 600


def test_malformed_trace_error_escapes_control_characters():
    with pytest.raises(MalformedTraceError, match=r"\\x1b\[2J"):
        parse_trace("campaign \x1b[2J=(\n----\n")


@pytest.mark.long
def test_view_cost_grows_at_most_linearly_with_trace_length(tmp_path):
    def work(count):
        (tmp_path / "trace.txt").write_text(trace(START + ["propose 1 v", "stabilize"] * count))
        return calls(lambda: page(timeline_of_trace(tmp_path / "trace.txt")))

    assert work(60) < 4.2 * work(15)


def test_diff_of_long_outputs_is_truncated_around_the_first_difference():
    lines = [f"line {number}" for number in range(50_000)]
    found = unified_diff("\n".join(lines), "\n".join(lines[:20_000] + lines[20_001::50]))
    assert "-line 20000" in found
    assert found[-1] == "(only 1000 lines from line 19998 of the output are shown)"


@pytest.mark.slow
def test_sim_results_flag_resumes_from_a_utf_16_file_but_exits_2_and_keeps_a_file_of_other_content(tmp_path, capsys):
    file = tmp_path / "results.jsonl"
    command = ["sim", "--runs=1", "--until=5", f"--results={file}"]
    assert main(command) == 0
    line = file.read_text()
    file.write_text(f"\n{line.rstrip()}", encoding="utf-16", newline="\r\n")
    assert main(command) == 0
    assert file.read_text() == f"\n{line}"
    for text in ("my notes", "[1]\n", "[" * 5000):
        file.write_text(text)
        assert main(command) == 2
        assert "results.jsonl, line 1: " in capsys.readouterr().err
        assert file.read_text() == text
