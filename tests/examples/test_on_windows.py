"""What the examples print and refuse on Windows, as far as another system can show it."""

import io
import runpy
import shlex
import sys
from argparse import Namespace
from pathlib import Path

import pytest

from examples.raftexample.ctl.local_commands import certs
from examples.raftexample.security import authority
from pyraft.command import command_line, run_command, shell_lines, shell_word


@pytest.fixture
def windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")


def test_a_posix_shell_gets_exports(monkeypatch):
    monkeypatch.setattr(sys, "platform", "linux")
    export, command = shell_lines({"CA": "/it's a/ca.pem"}, ["ctl status"])
    assert (shlex.split(export), command) == (["export", "CA=/it's a/ca.pem"], "ctl status")


def test_cmd_and_powershell_each_get_their_own_lines(windows):
    assert shell_lines({"CA": r"C:\it's a\ca.pem"}, [r'"C:\my env\ctl" status']) == [
        "In cmd:",
        '''    set "CA=C:\\it's a\\ca.pem"''',
        r'    "C:\my env\ctl" status',
        "In PowerShell:",
        r"    $env:CA = 'C:\it''s a\ca.pem'",
        r'    & "C:\my env\ctl" status',
    ]


@pytest.mark.parametrize(("text", "word"), [(r"C:\a\b.pem", r"C:\a\b.pem"), ("a b", '"a b"'), ("a&b", '"a&b"')])
def test_a_word_gets_double_quotes_if_it_needs_them(windows, text, word):
    assert shell_word(text) == word


@pytest.mark.parametrize(
    ("script", "line"), [("shardkv.exe", "shardkv.exe"), ("__main__.py", r'"C:\my env\python.exe" -m examples.shardkv')]
)
def test_the_command_line_names_the_program_that_runs(windows, monkeypatch, script, line):
    monkeypatch.setattr(sys, "argv", [script])
    monkeypatch.setattr(sys, "executable", r"C:\my env\python.exe")
    assert command_line("examples.shardkv") == line


def test_the_paths_of_certificates_are_quoted_whole(windows, monkeypatch, capsys):
    monkeypatch.setattr(authority, "make", lambda *_: None)
    assert certs(Namespace(directory=Path("my certs"), nodes=1, hosts="", days=1)) == 0
    assert '--ca-file "my certs/ca.pem" --token-file "my certs/operator.token" status' in capsys.readouterr().out


def test_redirected_output_takes_letters_beyond_the_code_page(windows, monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(file := io.BytesIO(), encoding="cp1252"))
    monkeypatch.setattr(sys, "stderr", io.StringIO())
    run_command("ctl", lambda _: print("ключ", end="", flush=True))
    assert file.getvalue() == "ключ".encode()


def test_the_example_of_rocksdb_is_refused_in_one_sentence(windows):
    with pytest.raises(SystemExit, match="RocksDB needs a POSIX system"):
        runpy.run_module("examples.durable_rocksdb")
