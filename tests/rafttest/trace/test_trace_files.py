"""Which files `rafttest replay` takes for traces, and which it refuses to rewrite."""

import re
import tracemalloc

import pytest
from sample_traces import GOOD, write

from rafttest import run_trace
from rafttest.__main__ import main


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("more", ["\r\ncampaign 1\r\n----\r\n", "campaign 1\r\n", "# a comment\n"])
@pytest.mark.parametrize(
    ("first", "second"), [("utf-8", "utf-16-le"), ("utf-8", "utf-16"), ("utf-16", "utf-8"), ("utf-16-be", "utf-8")]
)
def test_rewrite_exits_2_and_keeps_a_trace_that_mixes_utf_8_and_utf_16(tmp_path, capsys, first, second, more):
    content = GOOD.encode(first) + more.encode(second)
    (path := tmp_path / "a.txt").write_bytes(content)
    assert main(["replay", "--rewrite", "a.txt"]) == 2
    assert path.read_bytes() == content
    assert re.search("mixes UTF-8 and UTF-16|file as UTF-8", "".join(capsys.readouterr()))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-16-be", "utf-32"])
def test_trace_file_in_utf_8_utf_16_or_utf_32_replays_without_differences(tmp_path, encoding):
    (path := tmp_path / "a.txt").write_bytes(f"{GOOD}\n# \u4e2d\u6587 \u0a97\u0ac1".encode(encoding))
    assert run_trace(path)


def test_directory_replay_skips_python_files_but_exits_2_for_a_misspelt_command(tmp_path):
    write(tmp_path / "a.txt", GOOD)
    (tmp_path / "__pycache__").mkdir()
    for name in ("test_a.py", "old.pyc", "__pycache__/test_a.pyc.123"):
        write(tmp_path / name, "import rafttest\n")
    assert main(["replay", "."]) == 0
    write(tmp_path / "b", "ad-nodes 3\n----\n")
    assert main(["replay", "."]) == 2


@pytest.mark.parametrize("name", ["desktop.ini", "Desktop.ini", "Thumbs.db"])
def test_replay_skips_windows_explorer_metadata_files(tmp_path, name):
    write(tmp_path / "a.txt", GOOD)
    write(tmp_path / name, "[ViewState]\n")
    assert main(["replay", "."]) == 0


def test_replay_of_a_short_trace_allocates_less_than_a_megabyte(tmp_path):
    write(tmp_path / "a.txt", GOOD)
    assert main(["replay", "."]) == 0  # The first run imports modules.
    tracemalloc.start()
    try:
        assert main(["replay", "."]) == 0
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()
