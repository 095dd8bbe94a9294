"""FileWatch: the size of an open file is watched without a `stat` of it."""

import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyraft.disk import watch
from pyraft.disk.directory import DataDirectoryError, lost


@pytest.fixture
def settled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[watch.FileWatch]:
    """A watch of the file `log` that trusts the times of its directory."""
    monkeypatch.setattr(watch, "_COARSE_SECONDS", watch._FINE_SECONDS)
    (tmp_path / "log").write_bytes(bytes(100))
    with (tmp_path / "log").open("rb") as file:
        files = watch.FileWatch(tmp_path, lost)
        files.add("log", fd=file.fileno(), grows_to=1000)
        files.check()
        time.sleep(1.2 * watch._FINE_SECONDS)
        files.check()
        yield files


def test_check_of_an_unchanged_directory_stats_only_the_directory_and_not_its_files(
    settled: watch.FileWatch, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, stat = [], os.stat
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", lambda path: asked.append(path) or stat(path))
        settled.check()
    assert asked == [str(tmp_path)]


def test_check_reports_a_file_truncated_below_its_expected_size(settled: watch.FileWatch, tmp_path: Path) -> None:
    for size in (5000, 1000):
        os.truncate(tmp_path / "log", size)
        settled.check()
    os.truncate(tmp_path / "log", 999)
    with pytest.raises(DataDirectoryError, match="was truncated"):
        settled.check()


def test_check_reports_a_file_replaced_by_another_of_the_same_size(settled: watch.FileWatch, tmp_path: Path) -> None:
    (tmp_path / "other").write_bytes(bytes(100))
    (tmp_path / "other").rename(tmp_path / "log")
    with pytest.raises(DataDirectoryError, match="was replaced"):
        settled.check()
