"""`rafttest compare` runs traces on etcd raft and reports differences. Tests that need Go are skipped without it."""

import importlib.util
import shutil
import subprocess
from pathlib import Path

import pytest

from rafttest.__main__ import main
from rafttest.etcd import compare_generated
from rafttest.etcd.compare import SOURCES, build_reference, compare

# Two nodes: the second is cut off, falls behind, and everything is as any Raft must do it.
MATCHING = """\
# Comments stay.
add-nodes 2 voters=(1,2) index=5
----
INFO log lines do not count

tick-election 1
----
ok

raft-state
----
1: StateCandidate (Voter) Term:1 Lead:0
2: StateFollower (Voter) Term:0 Lead:0

stabilize log-level=none
----
ok

set-randomized-election-timeout 2 timeout=4
----
ok

tick-election 2
----
ok

raft-state
----
1: StateLeader (Voter) Term:1 Lead:1
2: StateFollower (Voter) Term:1 Lead:1

read-index 1 ctx
----
ok

deliver-msgs drop=(2)
----
no messages

raft-log 1
----
1/6 EntryNormal ""
"""

DIFFERING = MATCHING.replace("Lead:1\n\nread-index", "Lead:2\n\nread-index")

# There is no third node, which is more than the reference survives.
PANICKING = MATCHING + "\ncampaign 3\n----\nok\n\nraft-state\n----\nok\n"

CONFIGURATION = """\
simple
v1
----
voters=(1)
1: StateProbe match=0 next=1

enter-joint autoleave=true
r1 v2 l3
----
voters=(2)&&(1) learners=(3) autoleave
1: StateProbe match=0 next=1
2: StateProbe match=0 next=1
3: StateProbe match=0 next=1 learner

simple
v4
----
can't apply simple config change in joint config

leave-joint
----
voters=(2) learners=(3)
2: StateProbe match=0 next=1
3: StateProbe match=0 next=1 learner
"""

QUORUM = """\
committed cfg=(1,2,3) idx=(7,_,5)
----
       idx
xx>      7    (id=1)
?        0    (id=2)
x>       5    (id=3)
5

committed cfg=(1,2) cfgj=(2,3) idx=(9,8,4)
----
       idx
xx>      9    (id=1)
x>       8    (id=2)
>        4    (id=3)
4

vote cfg=(1,2,3) cfgj=zero votes=(y,n,_)
----
VotePending
"""


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The program, if Go and the modules that it needs are at hand."""
    found = shutil.which("go")
    if found is None:
        pytest.skip("there is no Go on this machine")
    listed = subprocess.run([found, "list", "-deps", "."], cwd=SOURCES, capture_output=True, text=True, check=False)
    if listed.returncode != 0:
        pytest.skip(f"Go cannot get the modules of the reference: {listed.stderr.strip()}")
    return build_reference(str(tmp_path_factory.mktemp("reference")))


@pytest.fixture
def go(program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Comparisons do not build the program each for itself; the one in `test_project_traces.py` does."""
    monkeypatch.setattr("rafttest.etcd.compare.build_reference", lambda folder: program)
    monkeypatch.setattr(compare_generated, "build_reference", lambda folder: program)


def write(folder: Path, text: str, name: str = "trace.txt") -> Path:
    path = folder / name
    path.write_text(text, encoding="utf-8")
    return path


@pytest.mark.long
@pytest.mark.usefixtures("go")
@pytest.mark.parametrize(
    ("trace", "commands"),
    [
        pytest.param(MATCHING, 10, id="interaction"),
        pytest.param(CONFIGURATION, 4, id="configuration"),
        pytest.param(QUORUM, 3, id="quorum"),
    ],
)
def test_trace_that_matches_etcd_exits_0_with_a_summary(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], trace: str, commands: int
) -> None:
    assert compare([str(write(tmp_path, trace))]) == 0
    assert capfd.readouterr().out == f"{commands} commands in 1 files: 0 differ from the reference\n"


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_difference_from_etcd_is_printed_with_file_and_line(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    path = write(tmp_path, DIFFERING)
    assert compare([str(path)]) == 1
    shown = capfd.readouterr().out.splitlines()
    line = DIFFERING.splitlines().index("tick-election 2") + 1
    assert shown[0] == f"{path}:{line + 4}: raft-state"
    assert "-2: StateFollower (Voter) Term:1 Lead:2" in shown
    assert "+2: StateFollower (Voter) Term:1 Lead:1" in shown
    assert shown[-1] == "10 commands in 1 files: 1 differ from the reference"


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_comparing_an_empty_folder_exits_2(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    assert compare([str(tmp_path)]) == 2
    assert "nothing was compared" in capfd.readouterr().err


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_compare_reports_an_etcd_panic_with_its_line_and_skips_the_rest_of_that_trace(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    path = write(tmp_path, PANICKING)
    assert compare([str(path)]) == 1
    place, counts = capfd.readouterr().out.splitlines()
    line = PANICKING.splitlines().index("campaign 3") + 1
    assert place == f"{path}:{line}: reference panics: runtime error: index out of range [2] with length 2"
    assert counts == "10 commands in 1 files: 0 differ from the reference, 1 ended early"


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_rewrite_stores_etcd_output_until_etcd_panics_and_comments_out_the_remaining_commands(tmp_path: Path) -> None:
    forgotten = "\n".join(line for line in PANICKING.splitlines() if not line.startswith(("1:", "2:", "1/", "INFO")))
    path = write(tmp_path, forgotten)
    assert compare([str(path)], rewrite=True) == 0
    recorded, _, rest = path.read_text(encoding="utf-8").partition("\n# campaign 3\n")
    assert recorded == MATCHING.replace("INFO log lines do not count", "ok")
    assert "\n# raft-state\n" in rest


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_compare_with_rewrite_comments_out_a_trace_command_that_compacts_unapplied_entries(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    appended = "".join(f"\n{command}\n----\n" for command in ("propose 1 x", "process-ready 1", "compact 1 7"))
    path = write(tmp_path, MATCHING + appended)
    assert compare([str(path)], rewrite=True) == 0
    assert "no application may do this: compact up to 7, with 6 applied" in capfd.readouterr().out
    kept = path.read_text(encoding="utf-8")
    assert "process-ready 1\n----\nReady MustSync=true:\n" in kept
    assert "\n# compact 1 7\n" in kept


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_compare_with_rewrite_reports_a_send_snapshot_command_in_term_0_as_illegal(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    path = write(tmp_path, "add-nodes 2 voters=(1,2) index=5\n----\n\nsend-snapshot 1 2\n----\n")
    assert compare([str(path)], rewrite=True) == 0
    assert "no application may do this: send a snapshot in term 0" in capfd.readouterr().out


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_folder_search_is_recursive_and_skips_hidden_backup_and_readme_files(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "deeper").mkdir()
    write(tmp_path, MATCHING)
    write(tmp_path / "deeper", QUORUM)
    for name in ("trace.txt~", ".hidden", "#trace.txt#", "README.md"):
        write(tmp_path, "no trace at all =", name)
    assert compare([str(tmp_path)]) == 0
    assert capfd.readouterr().out == "13 commands in 2 files: 0 differ from the reference\n"


@pytest.mark.long
@pytest.mark.usefixtures("go")
@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        pytest.param("propose 1 =x\n----\n", ":1: cannot parse directive at column 11", id="argument-without-key"),
        pytest.param("raft-state\n----\n----\nok\n", ":3: ", id="output-without-end"),
    ],
)
def test_unparsable_trace_exits_2_with_file_and_line(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], text: str, complaint: str
) -> None:
    path = write(tmp_path, text)
    assert compare([str(path)]) == 2
    assert f"{path}{complaint}" in capfd.readouterr().err


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_malformed_command_is_reported_as_malformed_and_not_as_a_panic(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    path = write(tmp_path, "deliver-msgs 1 type=MsgNone\n----\nok\n")
    assert compare([str(path)]) == 1
    assert f"{path}:1: the reference refuses this command as malformed" in capfd.readouterr().out


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_missing_file_exits_2_and_is_named(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    assert compare([str(tmp_path / "nowhere.txt")]) == 2
    assert "nowhere.txt" in capfd.readouterr().err


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_generated_scripts_give_the_same_output_as_etcd(capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["compare", "--generated", "3", "--seed", "50"]) == 0
    assert "in 3 scripts: 3 match, 0 differ" in capfd.readouterr().out


def script(options: str, *commands: str) -> str:
    """Node 1 leads alone, and then gets the commands."""
    first = [f"add-nodes 1 voters=(1) index=2 {options}".strip(), "campaign 1", "stabilize"]
    return "\n".join(f"{command}\n----\n" for command in (*first, *commands))


# There is nothing to leave: the change is refused. The two entries have 11 bytes here, and 13 in the reference.
REFUSED = ("propose-conf-change 1", "propose 1 a", "stabilize")


@pytest.mark.long
@pytest.mark.usefixtures("go")
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (script("", "propose-conf-change 1\nr1", "process-ready 1"), compare_generated.IMPOSSIBLE_CHANGE),
        (script("max-committed-size-per-ready=12", *REFUSED), compare_generated.SMALLER_ENTRY),
    ],
    ids=["impossible change", "smaller entry"],
)
def test_documented_difference_from_etcd_is_reported_and_exits_0(text, cause, monkeypatch, capfd) -> None:
    monkeypatch.setattr(compare_generated, "random_script", lambda seed, restarts: text)
    assert main(["compare", "--generated", "1"]) == 0
    assert f"1 differ as documented, after {cause}" in capfd.readouterr().out


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_undocumented_difference_from_etcd_exits_1(monkeypatch, capfd) -> None:
    # This size limit is too high for the refused conf change to cause the documented difference from etcd raft.
    text = script("max-committed-size-per-ready=40", *REFUSED, "raft-state")
    monkeypatch.setattr(compare_generated, "random_script", lambda seed, restarts: text)
    assert main(["compare", "--generated", "1"]) == 0
    read = compare_generated.read_trace

    def with_another_answer(path):
        path.write_text(path.read_text().replace("StateLeader (Voter)", "StateFollower (Voter)"))
        return read(path)

    monkeypatch.setattr(compare_generated, "read_trace", with_another_answer)
    assert main(["compare", "--generated", "1", "--seed", "7"]) == 1
    shown = capfd.readouterr().out
    assert "+1: StateLeader (Voter)" in shown
    assert "rafttest.generate --seed 7" in shown


@pytest.mark.long
@pytest.mark.usefixtures("go")
def test_generated_scripts_with_restarts_give_the_same_output_as_etcd(capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["compare", "--generated", "10", "--restarts"]) == 0
    with_restarts = capfd.readouterr().out
    assert main(["compare", "--generated", "10"]) == 0
    assert capfd.readouterr().out != with_restarts


@pytest.mark.long
@pytest.mark.usefixtures("go")
@pytest.mark.parametrize(
    "command", ["restart", "restart 3", "restart 1 2", "deliver-msgs 1 count=0", "deliver-msgs 1 count=x"]
)
def test_invalid_restart_or_count_argument_is_reported_as_malformed(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], command: str
) -> None:
    assert compare([str(write(tmp_path, f"{MATCHING}\n{command}\n----\nok\n"))]) == 1
    assert "the reference refuses this command as malformed" in capfd.readouterr().out


@pytest.mark.parametrize(
    "arguments", [[], ["--generated", "0"], ["--generated", "1", "a.txt"], ["--restarts", "a.txt"]], ids=str
)
def test_compare_exits_2_unless_given_either_files_or_generated_scripts(arguments, capfd) -> None:
    assert main(["compare", *arguments]) == 2
    assert "--generated" in capfd.readouterr().err


def fake_go(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put a `go` on the path that fails at everything."""
    program = folder / "go"
    program.write_text("#!/bin/sh\nexit 1\n", encoding="utf-8")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(folder))


def test_comparison_is_skipped_with_exit_code_0_if_go_is_not_installed(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert compare([str(write(tmp_path, DIFFERING))]) == 0
    skipped = capfd.readouterr().out
    assert skipped.startswith("skipped: ")
    assert "no `go` on the path" in skipped


def test_comparison_is_skipped_with_exit_code_0_if_the_go_sources_are_missing(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = tmp_path / "compare_installed.py"  # as in a wheel: the module without the folder beside it
    shutil.copy(SOURCES / "compare.py", installed)
    spec = importlib.util.spec_from_file_location("compare_installed", installed)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    fake_go(tmp_path, monkeypatch)
    assert module.compare([str(write(tmp_path, DIFFERING))]) == 0
    assert "only a source checkout has" in capfd.readouterr().out


def test_failed_build_of_the_go_program_exits_2(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_go(tmp_path, monkeypatch)
    assert compare([str(write(tmp_path, MATCHING))]) == 2
    assert "does not build" in capfd.readouterr().out
