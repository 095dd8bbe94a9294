"""The files of each release's `examples/maelstrom_node.py` open today, and the newest one's nodes work with today's."""

import json
import shutil
from contextlib import closing
from functools import partial

import pytest
from maelstrom_router import NAMES, Router, other_than
from released_code import NEWEST, TODAY, V0_13, cases_since, source_of, start

from pyraft.io import SqliteStorage
from rafttest.linearizability import KeyValue, check

pytestmark = [pytest.mark.long, pytest.mark.posix]


@pytest.fixture
def router(tmp_path):
    (tmp_path / "nodes").mkdir()
    with closing(Router(tmp_path / "nodes")) as router:
        yield router


def run(router, names, *, example, library):
    file = source_of(example) / "examples" / "maelstrom_node.py"
    for name in names:
        router.start(name, file, partial(start, library))


def assert_no_write_is_lost(router, keys):
    assert None not in [router.read(name, key) for name in NAMES for key in keys]
    assert check(KeyValue(), router.history)


def keys_in_snapshot(folder, copy):
    shutil.copytree(folder, copy)  # Opening a file changes it.
    with SqliteStorage(copy / "node-1.db", create=False) as storage:
        return set(map(json.loads, json.loads(storage.snapshot().data)))


@pytest.mark.parametrize(("release", "keeps_its_copy"), [*cases_since(V0_13, False), (NEWEST, True)])
def test_old_files_keep_the_keys_of_their_snapshot_and_their_log(router, tmp_path, release, keeps_its_copy):
    keys = ["чай \ud800", *range(10)]
    run(router, NAMES, example=release, library=release)
    for key in keys:
        router.write("n1", key)
    for name in NAMES:
        router.kill(name)
    assert keys[0] in keys_in_snapshot(router.folder, tmp_path / "copy")

    run(router, NAMES, example=release if keeps_its_copy else TODAY, library=TODAY)
    router.write("n2", "new")
    assert_no_write_is_lost(router, [*keys, "new"])


def test_group_that_is_upgraded_node_by_node_loses_no_write(router):
    keys = []

    def write_through(name):
        for _ in range(12):
            keys.append(len(keys))
            router.write(name, keys[-1])

    run(router, NAMES, example=NEWEST, library=NEWEST)
    write_through("n1")
    for name in NAMES:
        router.kill(name)
        write_through(other_than(name))
        run(router, [name], example=TODAY, library=TODAY)
        write_through(name)
    assert_no_write_is_lost(router, keys)
