"""The test kit copes with the rules of Windows. The tests imitate each rule, so that they run on every system."""

import errno
import os
import subprocess
import sys
import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from recordings import Alone, play_all
from sample_traces import BAD, GOOD

from examples.own_loop.test_simulation import Simulated
from pyraft.util.command import shell_word
from rafttest import loop_sim
from rafttest.__main__ import main
from rafttest.seeds import shell


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.fixture
def windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")


def refuse(monkeypatch, owner, name, is_refused):
    """Let `owner.name` raise PermissionError for the arguments for which `is_refused` is true."""
    real = getattr(owner, name)

    def call(*arguments, **options):
        if is_refused(*arguments):
            raise PermissionError(errno.EACCES, "the file is in use")
        return real(*arguments, **options)

    monkeypatch.setattr(owner, name, call)


# -- recordings


def test_recording_segment_is_opened_in_binary_mode(tmp_path, monkeypatch):
    binary = getattr(os, "O_BINARY", None) or os.O_NOCTTY
    monkeypatch.setattr(os, "O_BINARY", binary, raising=False)
    refuse(monkeypatch, os, "open", lambda _, flags, *__: not flags & binary)
    alone = Alone(tmp_path)
    alone.node.close()
    assert alone.node.stopped == "it was closed"


def test_old_recording_segment_held_open_by_a_reader_is_deleted_after_it_is_released(tmp_path, monkeypatch, windows):
    alone = Alone(tmp_path, segment_bytes=1024, total_bytes=5000)
    first = alone.files()[0]
    held = {first}
    refuse(monkeypatch, Path, "unlink", held.__contains__)
    alone.lead()
    for _ in range(40):
        alone.write(bytes(200))
    assert first.exists()
    assert sum(file.stat().st_size for file in alone.files()[1:]) <= 5000
    assert main(["replay", str(tmp_path)]) == 0

    held.clear()
    alone.node.close()
    assert not first.exists()
    assert play_all(alone.files()[-1]).node.export_state() == alone.node.export_state()


def test_on_posix_a_segment_that_cannot_be_deleted_stops_the_recording(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "platform", "linux")
    alone = Alone(tmp_path, segment_bytes=1024, total_bytes=5000)
    refuse(monkeypatch, Path, "unlink", lambda _: True)
    alone.lead()
    for _ in range(40):
        alone.write(bytes(200))
    assert "the file is in use" in alone.node.stopped


# -- traces


@pytest.mark.parametrize(("pattern", "count"), [("old [1]/*.txt", 2), ("old [1]/?.txt", 1), ("*", 3)])
def test_replay_expands_wildcards(here, capsys, windows, pattern, count):
    (here / "old [1]").mkdir()
    for name in ("a.txt", "bb.txt", "c.trace"):
        (here / "old [1]" / name).write_text(GOOD, newline="\r\n")
    assert main(["replay", pattern]) == 0
    assert capsys.readouterr().out.startswith(f"{count} of {count} traces match")


def test_wildcards_that_match_nothing_are_an_error(here, capsys, windows):
    assert main(["replay", "*.txt"]) == 2
    assert capsys.readouterr().err == "error: *.txt: there is no such file or folder\n"


@pytest.mark.posix
def test_replay_does_not_expand_wildcards_on_posix(here):
    (here / "bad.txt").write_text(BAD)
    assert main(["replay", "--rewrite", "*.txt"]) == 2
    assert (here / "bad.txt").read_text() == BAD


@pytest.mark.parametrize(("refusals", "code"), [(2, 0), (1000, 2)])
def test_trace_rewrite_retries_a_file_that_is_in_use_and_exits_2_if_it_stays_in_use(
    here, monkeypatch, windows, refusals, code
):
    (here / "trace.txt").write_text(BAD, newline="\r\n")
    answers = iter([True] * refusals)
    refuse(monkeypatch, os, "replace", lambda *_: next(answers, False))
    monkeypatch.setattr(time, "sleep", lambda _: None)
    assert main(["replay", "--rewrite", "trace.txt"]) == code
    assert os.listdir() == ["trace.txt"]
    assert main(["replay", "trace.txt"]) == (1 if code else 0)


@pytest.mark.slow
def test_importing_record_and_replay_does_not_load_the_native_system_call_module():
    program = "import sys, rafttest.record, rafttest.cli.replay; sys.exit('pyraft.util.native' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


# -- the console


def test_replay_exits_1_and_prints_no_error_if_its_stdout_pipe_is_closed(here, monkeypatch, windows, capsys):
    (here / "trace.txt").write_text(GOOD)
    with (here / "output").open("w") as file, monkeypatch.context() as patch:
        flush = Mock(side_effect=OSError(errno.EINVAL, "Invalid argument"))
        patch.setattr(sys, "stdout", Mock(wraps=file, flush=flush))
        assert main(["replay", "trace.txt"]) == 1
        # Python flushes stdout again at exit, and would print an error if that still went to the pipe.
        written = (here / "output").read_bytes()
        print("left in the buffer", file=file, flush=True)
        assert (here / "output").read_bytes() == written
    assert capsys.readouterr().err == ""


def test_reproduction_command_uses_no_posix_shell_syntax_on_windows(windows, monkeypatch):
    assert [shell_word(word) for word in ("zo\xeb:App", "my app:App")] == ["zo\xeb:App", '"my app:App"']
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    assert shell.for_users_class("python") == "python"
    assert shell.for_users_class("python", Path("my tests")) == "in my tests, run: python"
    monkeypatch.setenv("PYTHONHASHSEED", "5")
    assert shell.for_users_class("python", Path("my tests")) == "with PYTHONHASHSEED=5, in my tests, run: python"


# -- the loop simulator


@pytest.mark.slow
def test_simulated_node_restarts_after_power_loss_even_if_its_data_directory_cannot_be_renamed(monkeypatch):
    expected = loop_sim.run(1, program=Simulated(), seconds=0, pages=None)
    assert expected.counts["power losses"]
    refuse(monkeypatch, Path, "rename", lambda old, _: old.name.startswith("disk"))
    result = loop_sim.run(1, program=Simulated(), seconds=0, pages=None)
    assert result, str(result)
    assert result.trace_hash == expected.trace_hash
