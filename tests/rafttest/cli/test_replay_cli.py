"""The output and exit codes of `rafttest replay`, and its `--rewrite` option."""

import io
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from sample_traces import BAD, GOOD, write

import rafttest
from rafttest import MalformedTraceError, run_trace
from rafttest.__main__ import main
from rafttest.trace.interaction.ready import MAX_PASSES


@dataclass(frozen=True)
class Finished:
    code: int
    out: str
    err: str


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty current folder."""
    folder = tmp_path / "here"
    folder.mkdir()
    monkeypatch.chdir(folder)
    return folder


def in_process(*arguments: str) -> Finished:
    """Run `python -m rafttest ...` in a process of its own, piped."""
    environment = {**os.environ, "PYTHONPATH": str(Path(rafttest.__file__).parents[1])}
    done = subprocess.run(
        [sys.executable, "-m", "rafttest", *arguments], env=environment, capture_output=True, text=True, check=False
    )
    return Finished(done.returncode, done.stdout, done.stderr)


class Shell:
    """Runs the command within this process."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self.capsys = capsys

    def run(self, *arguments: str) -> Finished:
        code = main(arguments)
        captured = self.capsys.readouterr()
        return Finished(code, captured.out, captured.err)


@pytest.fixture
def shell(capsys: pytest.CaptureFixture[str]) -> Shell:
    return Shell(capsys)


# -- malformed traces


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        pytest.param("# nothing\n", "1: there is no command in this file", id="no command"),
        pytest.param("", "1: there is no command in this file", id="nothing at all"),
        pytest.param("fly 1\n----\nok\n", "1: unknown command 'fly'", id="unknown first command"),
        pytest.param("vote\n----\nVoteWon\n\nfly\n----\nok\n", "5: unknown command 'fly'", id="unknown later command"),
        pytest.param(
            "vote\n----\nVoteWon\n\ncampaign 1\n----\nok\n",
            "5: 'campaign' belongs to another kind of trace than 'vote'",
            id="kinds mixed",
        ),
        pytest.param("\ncampaign 1\n----\nok\n", "2: there is no node 1", id="bad node"),
        pytest.param("add-nodes x\n----\nok\n", "1: 'x' is not a number", id="bad argument"),
        pytest.param("add-nodes 1\nok\n", "1: no expected block", id="no expected block"),
        pytest.param(
            "add-nodes 1\n\nadd-nodes 1\n----\nok\n", "1: add-nodes takes no input", id="no expected block, then one"
        ),
    ],
)
def test_malformed_trace_exits_2_with_file_line_and_reason(here: Path, shell: Shell, text: str, complaint: str) -> None:
    path = write(here / "a.txt", text)
    with pytest.raises(MalformedTraceError) as raised:
        run_trace(path)
    assert str(raised.value).startswith(f"{path}:{complaint}")
    finished = shell.run("replay", "a.txt")
    assert finished.code == 2
    assert finished.err.startswith(f"a.txt:{complaint}")
    assert finished.out.startswith("0 of 1 traces match, 0 differ, 1 malformed;")


# -- the command


@pytest.mark.long
def test_exit_code_and_summary_report_matching_differing_and_malformed_traces(here: Path) -> None:
    write(here / "good.txt", GOOD)
    write(here / "bad.txt", BAD)
    write(here / "malformed.txt", "fly\n")
    assert in_process("replay", "good.txt") == Finished(
        0, "1 of 1 traces match, 0 differ, 0 malformed; 5 commands\n", ""
    )
    differs = in_process("replay", "good.txt", "bad.txt")
    assert (differs.code, differs.err) == (1, "")
    assert differs.out.splitlines()[-1] == "1 of 2 traces match, 1 differ, 0 malformed; 10 commands"
    malformed = in_process("replay", ".")
    assert (malformed.code, malformed.err) == (
        2,
        "./malformed.txt:1: no expected block: no ---- follows the command\n",
    )
    assert malformed.out.splitlines()[-1] == "1 of 3 traces match, 1 differ, 1 malformed; 10 commands"


def test_mismatches_are_printed_as_unified_diffs_with_file_and_line(here: Path, shell: Shell) -> None:
    write(here / "sub" / "bad.txt", BAD)
    assert shell.run("replay", "sub").out == (
        "sub/bad.txt:15: raft-state\n--- expected\n+++ actual\n@@ -1 +1 @@\n"
        "-1: StateLeader (Voter) Term:1 Lead:2\n+1: StateLeader (Voter) Term:1 Lead:1\n\n"
        "sub/bad.txt:19: raft-log 1\n--- expected\n+++ actual\n@@ -1 +1 @@\n"
        '-1/4 EntryNormal ""\n+1/3 EntryNormal ""\n\n'
        "0 of 1 traces match, 1 differ, 0 malformed; 5 commands\n"
    )


def test_folder_replay_runs_traces_in_path_order_and_skips_hidden_backup_and_readme_files(
    here: Path, shell: Shell
) -> None:
    for name in ("b/2.txt", "b/1", "a.txt", "c.trace"):
        write(here / name, BAD)
    for name in (".hidden", "#a.txt#", "a.txt~", "README.md", ".git/a.txt", "b/.x/a.txt"):
        write(here / name, "no trace\n")
    finished = shell.run("replay", ".")
    assert finished.code == 1
    heads = [line.split(":")[0] for line in finished.out.splitlines() if "raft-state" in line]
    assert heads == ["./a.txt", "./b/1", "./b/2.txt", "./c.trace"]


def test_explicitly_given_file_is_replayed_regardless_of_its_name(here: Path, shell: Shell) -> None:
    write(here / "README.md", GOOD)
    assert shell.run("replay", "README.md").code == 0


def test_missing_path_empty_folder_or_bad_encoding_exits_2_with_an_error(here: Path, shell: Shell) -> None:
    (here / "empty").mkdir()
    write(here / "good.txt", GOOD)
    assert shell.run("replay", "good.txt", "gone.txt") == Finished(
        2, "", "error: gone.txt: there is no such file or folder\n"
    )
    assert shell.run("replay", "empty") == Finished(2, "", "error: empty: there is no trace in this folder\n")
    (here / "latin.txt").write_bytes(b"# caf\xe9\n")
    finished = shell.run("replay", "latin.txt")
    assert (finished.code, finished.err) == (2, "latin.txt:1: not UTF-8: byte 0xe9; save the file as UTF-8\n")


@pytest.mark.skipif(os.name != "posix", reason="needs POSIX permissions")
def test_unreadable_file_exits_2_with_a_permission_error(here: Path, shell: Shell) -> None:
    write(here / "secret.txt", GOOD).chmod(0)
    user = os.geteuid()
    if user == 0:  # root may read everything
        assert shell.run("replay", "secret.txt").code == 0  # also imports what the other user may not read
        here.chmod(0o755)
        os.seteuid(65534)
    try:
        finished = shell.run("replay", "secret.txt")
    finally:
        os.seteuid(user)
    assert (finished.code, finished.err) == (2, "error: [Errno 13] Permission denied: 'secret.txt'\n")


@pytest.mark.long
def test_missing_arguments_or_unknown_subcommand_exit_2_with_usage(here: Path) -> None:
    for arguments in (["replay"], [], ["dance"]):
        finished = in_process(*arguments)
        assert finished.code == 2
        assert finished.err.startswith("usage: rafttest")


def test_terminal_control_characters_are_escaped_in_output(here: Path, shell: Shell) -> None:
    write(here / "a.txt", "log-level \x1b[2J\n----\n\x1b]0;title\x07\n")
    out = shell.run("replay", "a.txt").out
    assert "\x1b" not in out
    assert "\x07" not in out
    assert "-\\x1b]0;title\\x07" in out


@pytest.mark.slow
def test_closed_stdout_pipe_exits_1_without_a_traceback(here: Path) -> None:
    write(here / "bad.txt", "vote\n----\nVoteLost\n\n" * 5000)
    environment = {**os.environ, "PYTHONPATH": str(Path(rafttest.__file__).parents[1])}
    with subprocess.Popen(
        [sys.executable, "-m", "rafttest", "replay", "bad.txt"],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.read(10)
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait() == 1


# -- rewriting


def test_rewrite_corrects_a_differing_trace_and_does_not_touch_a_matching_one(here: Path, shell: Shell) -> None:
    path = write(here / "sub" / "bad.txt", BAD)
    good = write(here / "sub" / "good.txt", GOOD)
    good_before = good.stat().st_mtime_ns
    finished = shell.run("replay", "--rewrite", "sub")
    assert finished == Finished(0, "1 of 2 traces match, 1 rewritten, 0 differ, 0 malformed; 10 commands\n", "")
    assert path.read_text() == GOOD
    assert good.stat().st_mtime_ns == good_before
    assert shell.run("replay", "sub").code == 0


def test_rewrite_fills_in_empty_expected_blocks(here: Path, shell: Shell) -> None:
    path = write(here / "new.txt", "simple\nv1\n----\n\n# next\nsimple\nr1\n----")
    assert shell.run("replay", "--rewrite", "new.txt").code == 0
    assert path.read_text() == (
        "simple\nv1\n----\nvoters=(1)\n1: StateProbe match=0 next=1\n\n# next\nsimple\nr1\n----\nremoved all voters\n"
    )


@pytest.mark.parametrize("path", ["../outside.txt", "link.txt", "folder"])
def test_rewrite_exits_2_and_changes_no_file_if_a_path_leads_outside_the_current_folder(
    here: Path, shell: Shell, path: str
) -> None:
    outside = write(here.parent / "outside.txt", BAD)
    write(here.parent / "elsewhere" / "a.txt", BAD)
    inside = write(here / "inside.txt", BAD)
    (here / "link.txt").symlink_to(outside)
    (here / "folder").symlink_to(here.parent / "elsewhere")
    finished = shell.run("replay", "--rewrite", "inside.txt", path)
    assert (finished.code, finished.out) == (2, "")
    assert f"--rewrite only writes below the current folder, {here}" in finished.err
    assert outside.read_text() == BAD
    assert inside.read_text() == BAD


@pytest.mark.parametrize("tool", ["replay", "compare"])
@pytest.mark.parametrize(
    "rest",
    [
        pytest.param("campaign 1\n----\nstabilize\n----\n", id="no blank lines"),
        pytest.param("ok\ncampain 1\n----\n", id="a misspelt command"),
        pytest.param("ok\n  campaign 1\n", id="a last command without a separator"),
        pytest.param("----\n\ncampaign 1\n----\n----\n", id="two separators after each command"),
    ],
)
def test_rewrite_exits_2_and_keeps_the_trace_if_it_would_delete_a_command(here, shell, tool, rest):
    text = f"add-nodes 1 voters=(1) index=2\n----\n{rest}"
    path = write(here / "a.txt", text)
    finished = shell.run(tool, "--rewrite", "a.txt")
    assert (finished.code, path.read_text()) == (2, text)
    assert "a.txt:1: rewriting would delete" in finished.err


@pytest.mark.parametrize(("tool", "flag"), [("replay", "--state-trace"), ("view", "-o"), ("view", "--screenshot")])
def test_output_path_equal_to_the_input_is_refused(here, shell, tool, flag):
    path = write(here / "a.txt", GOOD)
    assert shell.run(tool, "a.txt", flag, str(path)).code == 2
    assert path.read_text() == GOOD


@pytest.mark.parametrize("tool", ["replay", pytest.param("compare", marks=pytest.mark.long)])
def test_rewrite_keeps_a_comment_that_directly_follows_an_empty_expected_output(here, shell, tool):
    if tool == "compare" and shutil.which("go") is None:
        pytest.skip("needs Go")
    path = write(here / "a.txt", "add-nodes 1 voters=(1) index=2\n----\n# To do.\n")
    assert shell.run(tool, "--rewrite", "a.txt").code == 0
    assert path.read_text() == "add-nodes 1 voters=(1) index=2\n----\nok\n\n# To do.\n"


def test_a_malformed_trace_is_not_rewritten(here: Path, shell: Shell) -> None:
    text = GOOD.replace("Lead:1", "Lead:2") + "\ncampaign 9\n----\nok\n"
    path = write(here / "a.txt", text)
    assert shell.run("replay", "--rewrite", "a.txt").code == 2
    assert path.read_text() == text


@pytest.mark.long
def test_rewrite_exits_1_and_leaves_the_trace_unchanged_if_a_command_raises(here: Path, shell: Shell) -> None:
    text = "add-nodes 1 voters=(1) index=2 max-committed-size-per-ready=1\n----\nok\n\ncampaign 1\n----\nok\n\n"
    # The node applies one entry per pass of `stabilize`, which raises after MAX_PASSES passes.
    text += "stabilize log-level=none\n----\nok\n\n" + "propose 1 x\n----\nok\n\n" * (MAX_PASSES + 1)
    text += "stabilize log-level=none\n----\nok\n"
    path = write(here / "a.txt", text)
    finished = shell.run("replay", "--rewrite", "a.txt")
    assert finished.code == 1
    assert f"+RestlessError: no rest after {MAX_PASSES} passes" in finished.out
    assert finished.out.splitlines()[-1].startswith("0 of 1 traces match, 0 rewritten, 1 differ, 0 malformed;")
    assert path.read_text() == text


# -- the progress bar


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("stream", [Terminal, io.StringIO])
def test_only_a_terminal_gets_a_progress_bar_and_it_is_erased(stream, here, monkeypatch, capsys) -> None:
    for name in ("a.txt", "b.txt"):
        (here / name).write_text(GOOD)
    errors = stream()
    monkeypatch.setattr(sys, "stderr", errors)
    assert main(["replay", "a.txt", "b.txt"]) == 0
    assert capsys.readouterr().out.startswith("2 of 2 traces match")
    if errors.isatty():
        assert " 0/2 " in errors.getvalue()
        assert errors.getvalue().split("\r")[-2].isspace()
    else:
        assert errors.getvalue() == ""
