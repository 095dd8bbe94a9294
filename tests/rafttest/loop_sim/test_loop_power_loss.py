"""Which writes to a program's own files and SQLite databases survive a simulated power loss."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from registers import Registers

from rafttest.loop_sim import run

pytestmark = pytest.mark.slow

needs_sync_of_all = pytest.mark.skipif(not hasattr(os, "sync"), reason="there is no os.sync")


def after_power_loss(act, look):
    """Let one node call `act`, cut its power, and return what `look` sees after its restart.

    `act` gets an ExitStack for what must stay open until the power fails.
    """
    seen = []

    async def script(group):
        await group.on(1, lambda node: act(node.stack))
        group.kill(1, power=True)
        await group.start(1)
        seen.append(await group.on(1, lambda _: look()))

    result = run(1, program=Registers(), size=1, pages=None, script=script)
    assert result, str(result)
    (left,) = seen
    return left


def write(name, text, mode="w", *, sync=True):
    with open(name, mode, encoding="ascii") as file:
        file.write(text)
        file.flush()
        if sync:
            os.fsync(file)


def read_files():
    return {path.name: path.read_text(encoding="ascii") for path in Path().iterdir() if "raft.db" not in path.name}


@pytest.mark.parametrize(
    ("mode", "sync", "left"),
    [
        ("w", False, ""),
        ("w", True, "new"),
        ("r+", False, "old"),
        ("r+", True, "new"),
        ("a", False, "old"),
        ("a", True, "oldnew"),
    ],
)
def test_power_loss_drops_an_unsynced_write_but_keeps_the_truncation_from_opening_with_mode_w(mode, sync, left):
    def act(_):
        write("state", "old")
        write("state", "new", mode, sync=sync)

    assert after_power_loss(act, read_files) == {"state": left}


@pytest.mark.parametrize("move", ["rename", "replace", "remove", "unlink"])
def test_synced_write_survives_after_the_file_is_renamed_or_its_first_link_removed(move):
    def act(_):
        write("first", "old")
        if move in ("rename", "replace"):
            getattr(os, move)("first", "second")
        else:
            os.link("first", "second")
            getattr(os, move)("first")
        write("second", "new", "a")

    assert after_power_loss(act, read_files) == {"second": "oldnew"}


def test_sync_covers_every_hard_link_of_a_file_and_no_other_file():
    def act(_):
        write("other", "unsynced", sync=False)
        write("first", "old")
        os.link("first", "second")
        write("second", "new", "a")

    assert after_power_loss(act, read_files) == {"first": "oldnew", "second": "oldnew", "other": ""}


@pytest.mark.posix
@pytest.mark.parametrize("sync", [False, True])
def test_file_keeps_its_permissions_after_a_power_loss(sync):
    def act(_):
        os.close(os.open("secret", os.O_WRONLY | os.O_CREAT, 0o600))
        write("secret", "old")
        write("secret", "new", "a", sync=sync)

    assert after_power_loss(act, lambda: os.stat("secret").st_mode & 0o777) == 0o600


@pytest.mark.skipif(not hasattr(os, "RWF_SYNC"), reason="needs the flags of pwritev")
@pytest.mark.parametrize(("flag", "left"), [("", "old"), ("RWF_DSYNC", "new"), ("RWF_SYNC", "new")])
def test_write_with_a_flag_that_syncs_is_durable(flag, left):
    def act(_):
        write("state", "old")
        with open("state", "r+b") as file:
            os.pwritev(file.fileno(), [b"new"], 0, getattr(os, flag, 0))

    assert after_power_loss(act, read_files) == {"state": left}


def connect(stack, level, journal="WAL"):
    database = stack.enter_context(closing(sqlite3.connect("own.db", isolation_level=None)))
    database.executescript(
        f"PRAGMA journal_mode = {journal}; CREATE TABLE IF NOT EXISTS log (line); PRAGMA synchronous = {level}"
    )
    return database


def read_rows():
    with closing(sqlite3.connect("own.db")) as database:
        return [line for (line,) in database.execute("SELECT line FROM log")]


@pytest.mark.parametrize(
    ("sync", "left"),
    [
        pytest.param(lambda: write("other", "text"), [], id="another file"),
        pytest.param(lambda: write("own.db", "", "a"), [1], id="the database"),
        pytest.param(lambda: os.sync(), [1], id="all files", marks=needs_sync_of_all),  # noqa: PLW0108 - a run replaces it
    ],
)
def test_unsynced_sqlite_commit_survives_only_if_a_later_sync_includes_the_database_file(sync, left):
    def act(stack):
        connect(stack, "OFF", "DELETE").execute("INSERT INTO log VALUES (1)")
        sync()

    assert after_power_loss(act, read_rows) == left


@pytest.mark.parametrize(
    ("level", "later", "left"),
    [
        ("NORMAL", "", []),
        ("NORMAL", "PRAGMA wal_checkpoint", [1]),
        ("NORMAL", "PRAGMA wal_checkpoint; INSERT INTO log VALUES (2)", [1]),
        ("OFF", "PRAGMA wal_checkpoint", []),
    ],
)
def test_sqlite_checkpoint_makes_earlier_commits_durable_unless_synchronous_is_off(level, later, left):
    def act(stack):
        connect(stack, level).executescript(f"INSERT INTO log VALUES (1); {later}")

    assert after_power_loss(act, read_rows) == left


@pytest.mark.parametrize(("own", "other", "left"), [("FULL", "OFF", [1]), ("OFF", "FULL", [])])
def test_commit_durability_follows_the_synchronous_pragma_of_its_own_connection(own, other, left):
    def act(stack):
        database = connect(stack, own)
        connect(stack, other)
        database.execute("INSERT INTO log VALUES (1)")

    assert after_power_loss(act, read_rows) == left
