"""Tests how the examples parse command lines, and how they escape users' text in logs and on terminals."""

import logging
import os
import sys
from argparse import ArgumentParser

import pytest

from examples.counter.options import add_client_options, add_server_options, host_options
from examples.raftexample.ctl.output import Output, table
from examples.shardkv import ctl
from examples.shardkv.processes import Processes
from pyraft.user_input import escape_record

ODD = "a\nERROR b\x1b[31m"


def test_log_record_escapes_control_characters_but_keeps_the_traceback_lines():
    try:
        raise ValueError(ODD) from KeyError(ODD)
    except ValueError:
        record = logging.LogRecord("x", logging.ERROR, "", 0, "%s: 100%%", (ODD,), sys.exc_info())
    escape_record(record)
    lines = logging.Formatter().format(record).split("\n")
    assert (lines[0], lines[-1]) == (r"a\nERROR b\x1b[31m: 100%", r"ValueError: a\nERROR b\x1b[31m")
    assert "Traceback (most recent call last):" in lines


def test_values_are_escaped_on_a_terminal_but_not_in_redirected_output(capsysbinary, monkeypatch):
    Output(is_json=False).value(None, ODD.encode())
    assert capsysbinary.readouterr().out == f"{ODD}\n".encode()
    assert table(["key"], [[ODD]]) == "key\n" + r"a\nERROR b\x1b[31m"
    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as shown, open(terminal, "w") as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        Output(is_json=False).value(None, b"\x1b[2J\t\xff")
        assert shown.readline() == b"\\x1b[2J\t\\xff\r\n"


def test_cluster_flag_tolerates_spaces_and_refuses_missing_or_duplicate_ids():
    parser = ArgumentParser()
    add_server_options(parser)
    add_client_options(parser)
    given = parser.parse_args(["--id=1", "--cluster=1 = a:1, 2=b:2,\r", "--servers=a:3, b:4", "--insecure"])
    assert (host_options(given, "c").founders, given.servers) == ({1: "a:1", 2: "b:2"}, ["a:3", "b:4"])
    for text, cause in (("a:1", "expected ID=HOST:PORT"), ("1=a:1,1=b:1", "node 1 is named twice")):
        with pytest.raises(ValueError, match=cause):
            host_options(parser.parse_args(["--id=1", f"--cluster={text}"]), "c")


def test_shardkv_join_refuses_a_node_list_with_spaces_after_its_commas(capsys):
    with pytest.raises(SystemExit):
        ctl.main(["--servers=127.0.0.1:0", "--seconds=0.1", "join", "1,", "2,", "3"])
    assert "without spaces" in capsys.readouterr().err


def test_shardkv_delete_data_removes_node_directories_and_keeps_unrelated_ones(tmp_path):
    for name in ("node-1", "letters"):
        (tmp_path / name).mkdir()
    Processes(tmp_path, 3, 0, 0).delete_data()
    assert [path.name for path in tmp_path.iterdir()] == ["letters"]
