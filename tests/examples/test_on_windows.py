"""What the examples print and refuse on Windows, as far as another system can show it."""

import io
import runpy
import shlex
import sys
from argparse import Namespace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from examples.raftexample.ctl.local_commands import certs
from examples.raftexample.security import authority
from pyraft.util.command import command_line, run_command, shell_lines, shell_word


@pytest.fixture
def windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")


def test_shell_lines_use_a_quoted_export_on_posix(monkeypatch):
    monkeypatch.setattr(sys, "platform", "linux")
    export, command = shell_lines({"CA": "/it's a/ca.pem"}, ["ctl status"])
    assert (shlex.split(export), command) == (["export", "CA=/it's a/ca.pem"], "ctl status")


def test_shell_lines_show_both_cmd_and_powershell_syntax_on_windows(windows):
    assert shell_lines({"CA": r"C:\it's a\ca.pem"}, [r'"C:\my env\ctl" status']) == [
        "In cmd:",
        '''    set "CA=C:\\it's a\\ca.pem"''',
        r'    "C:\my env\ctl" status',
        "In PowerShell:",
        r"    $env:CA = 'C:\it''s a\ca.pem'",
        r'    & "C:\my env\ctl" status',
    ]


@pytest.mark.parametrize(("text", "word"), [(r"C:\a\b.pem", r"C:\a\b.pem"), ("a b", '"a b"'), ("a&b", '"a&b"')])
def test_shell_word_adds_double_quotes_only_where_needed(windows, text, word):
    assert shell_word(text) == word


@pytest.mark.parametrize(
    ("script", "line"), [("shardkv.exe", "shardkv.exe"), ("__main__.py", r'"C:\my env\python.exe" -m examples.shardkv')]
)
def test_command_line_shows_the_exe_name_or_python_dash_m_according_to_how_the_program_was_started(
    windows, monkeypatch, script, line
):
    monkeypatch.setattr(sys, "argv", [script])
    monkeypatch.setattr(sys, "executable", r"C:\my env\python.exe")
    assert command_line("examples.shardkv") == line


def test_certs_command_quotes_paths_with_spaces_in_the_command_it_suggests(windows, monkeypatch, capsys):
    monkeypatch.setattr(authority, "make", lambda *_: datetime.now(UTC))
    assert certs(Namespace(directory=Path("my certs"), nodes=1, hosts="", days=1)) == 0
    assert '--ca-file "my certs/ca.pem" --token-file "my certs/operator.token" status' in capsys.readouterr().out


def test_redirected_output_is_utf_8_regardless_of_the_code_page(windows, monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(file := io.BytesIO(), encoding="cp1252"))
    monkeypatch.setattr(sys, "stderr", io.StringIO())
    run_command("ctl", lambda _: print("ключ", end="", flush=True))
    assert file.getvalue() == "ключ".encode()


def test_rocksdb_example_exits_with_a_message_that_it_needs_posix(windows):
    with pytest.raises(SystemExit, match="RocksDB needs a POSIX system"):
        runpy.run_module("examples.durable_rocksdb")
