"""Today's code obeys what a release has noted beside its data: a join, a digest, seeds, and an interrupted backup."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from released_code import TODAY, V0_19, cases_since, run
from stopped_nodes import describe

from pyraft.host.__main__ import main as pyraft
from pyraft.processes import free_ports

pytestmark = [pytest.mark.long, pytest.mark.parametrize("release", cases_since(V0_19))]


def play(version, *arguments, code=0):
    return run(version, Path(__file__).parent / "programs" / "marked.py", *arguments, code=code)


def test_learner_with_the_mark_joining_becomes_a_voter_although_its_log_is_compacted(tmp_path, release):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(2)]
    assert "[1] 5" in play(release, "join", tmp_path, "interrupted", *addresses).splitlines()
    assert (tmp_path / "2" / "joining").exists()
    assert describe(tmp_path / "2").groups[0].first > 1
    assert "[1, 2] 10" in play(TODAY, "join", tmp_path, "whole", *addresses).splitlines()


def test_digest_that_a_release_has_reached_stops_edited_code_and_passes_the_same(tmp_path, release):
    assert play(release, "add", tmp_path, 1) == "5\n"
    assert len(list(tmp_path.glob("data/snapshots/*/reached-*"))) == 1
    assert "digest_version" in play(TODAY, "add", tmp_path, 2, code=1)
    assert play(TODAY, "add", tmp_path, 1) == "10\n"


def test_sqlite_state_gets_no_seed_again_that_a_release_has_given_it(tmp_path, release):
    edits = ["DELETE FROM roles WHERE name = 'guest'", "DELETE FROM settings WHERE name = 'trial'"]
    assert play(release, "seeds", tmp_path, *edits) == "[('admin',)] [('limit', 1)]\n"
    (file,) = (tmp_path / "state").glob("*.db")
    with closing(sqlite3.connect(f"{file.as_uri()}?immutable=1", uri=True)) as database:
        assert database.execute("SELECT count(*) FROM pyraft_saved WHERE id < 0").fetchone()[0] >= 3
    assert play(TODAY, "seeds", tmp_path, "UPDATE settings SET value = 2") == "[('admin',)] [('limit', 2)]\n"
    for version in (release, TODAY):
        assert play(version, "seeds", tmp_path) == "[('admin',)] [('limit', 2)]\n"


@pytest.mark.parametrize("last_rename", ["a.backup", "b.backup", "contents.json"])
def test_backup_set_whose_replacement_was_interrupted_restores_the_new_groups(tmp_path, release, last_rename):
    play(release, "back_up", tmp_path, last_rename, code=9)
    backups, restored = tmp_path / "set", tmp_path / "restored"
    assert (backups / "contents.json.part").exists()
    assert (backups / "unfinished").exists() == (last_rename != "contents.json")
    assert pyraft(["verify", str(backups)]) == 0
    assert pyraft(["restore", str(backups), str(restored / "data"), "--name", "c", "--node", "1", "1=127.0.0.1:1"]) == 0
    assert play(TODAY, "words", restored) == "new old\n" * 2
