"""Paths that look like URIs, lie on a share, or have no root that exists."""

import os
import sqlite3
from pathlib import Path, PureWindowsPath
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import pytest

from pyraft.disk.directory import make_directory
from pyraft.disk.files import DiskFiles
from pyraft.disk.sqlite_paths import database_uri
from pyraft.io import SqliteStorage


def test_database_uri_keeps_the_server_of_a_unc_path_in_the_uri_path():
    path = PureWindowsPath(r"\\server\share\raft.db")
    uri = urlsplit(database_uri(SimpleNamespace(absolute=lambda: path)))
    assert (uri.netloc, unquote(uri.path)) == ("", str(path))


@pytest.mark.parametrize("name", ["file:log", "/{}/log", "log?x#%41"])
def test_sqlite_storage_treats_a_uri_like_path_as_a_file_name(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    path = Path(name.format(tmp_path))
    for _ in range(2):
        SqliteStorage(path, create=True).close()
    assert path.stat().st_size


def test_search_for_an_existing_parent_directory_ends_if_the_root_is_missing(tmp_path, monkeypatch):
    files, answers = DiskFiles(tmp_path), [False] * 100
    monkeypatch.chdir(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "exists", lambda _: answers.pop())  # An endless walk runs out of answers.
        make_directory(Path("a/b"))
        assert files.free() >= 0
    assert os.path.isdir("a/b")


def test_database_uri_treats_two_leading_slashes_as_a_local_path(tmp_path):
    sqlite3.connect(database_uri(Path(f"/{tmp_path}/log")), uri=True).close()
    assert os.listdir(tmp_path) == ["log"]
