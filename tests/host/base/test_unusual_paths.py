"""Paths that look like URIs, lie on a share, or have no root that exists."""

import os
import sqlite3
from pathlib import Path, PureWindowsPath
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import pytest

from pyraft.host.base.sqlite_paths import database_uri
from pyraft.host.log.directory import make_directory
from pyraft.host.snapshots.files import DiskFiles
from pyraft.io import SqliteStorage


def test_the_server_of_a_share_stays_in_the_path():
    path = PureWindowsPath(r"\\server\share\raft.db")
    uri = urlsplit(database_uri(SimpleNamespace(absolute=lambda: path)))
    assert (uri.netloc, unquote(uri.path)) == ("", str(path))


@pytest.mark.parametrize("name", ["file:log", "/{}/log", "log?x#%41"])
def test_a_log_is_in_the_file_that_was_named(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    path = Path(name.format(tmp_path))
    for _ in range(2):
        SqliteStorage(path).close()
    assert path.stat().st_size


def test_a_walk_up_ends_at_a_missing_root(tmp_path, monkeypatch):
    files, answers = DiskFiles(tmp_path), [False] * 100
    monkeypatch.chdir(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "exists", lambda _: answers.pop())  # An endless walk runs out of answers.
        make_directory(Path("a/b"))
        assert files.free() >= 0
    assert os.path.isdir("a/b")


def test_two_leading_slashes_name_no_server(tmp_path):
    sqlite3.connect(database_uri(Path(f"/{tmp_path}/log")), uri=True).close()
    assert os.listdir(tmp_path) == ["log"]
