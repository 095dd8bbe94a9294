"""Records in log stores: the node's identity, its groups, and the table of other nodes."""

import sqlite3
import tracemalloc
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy
import pytest
from disk_setup import (
    DIRECTORY,
    LOG,
    PLACES,
    Place,
    SqlitePlace,
    contents,
    entries,
    group,
    open_log,
    reopened,
    scratch,
    snapshot,
    view,
    write_all,
)

from pyraft.disk.directory import DataDirectoryError
from pyraft.disk.identity import Identity
from pyraft.disk.interface import Admission, GroupRecord, NodesRecord, Record, Write
from pyraft.disk.sqlite import open_sqlite
from raftpb.message import Entry, HardState


@pytest.fixture
def tmp_path() -> Iterator[Path]:
    with scratch() as home:
        yield home


@pytest.fixture(params=PLACES)
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Place:
    return PLACES[request.param](tmp_path / "node")


def identity(incarnation: int, cluster_id: str = "id") -> Identity:
    return Identity(cluster="cluster", cluster_id=cluster_id, node=1, directory=DIRECTORY, incarnation=incarnation)


# -- who


def test_each_open_of_a_log_increments_its_count_of_node_starts_and_keeps_its_directory_id(place: Place) -> None:
    for start in range(1, 5):
        with closing(place.open()) as store:
            assert store.identity == identity(start)


def test_stored_count_of_node_starts_survives_a_killed_process(tmp_path: Path) -> None:
    place: Place = SqlitePlace(tmp_path / "node")
    for start in range(1, 5):
        with closing(place.open()) as store:
            assert store.identity.incarnation == start
            place = place.kill(tmp_path / str(start))


def test_the_random_directory_id_is_chosen_once_at_creation(tmp_path: Path) -> None:
    draws = iter([5, 8, 9])
    numbers = []
    for name in ("a", "b", "a"):
        path = tmp_path / name
        with closing(open_sqlite(path, cluster="c", cluster_id="", node=1, random=lambda bits: next(draws))) as log:
            numbers.append(log.identity.directory)
    assert numbers == [6, 9, 6]


def test_joining_nodes_log_has_no_cluster_id_until_its_admission_to_a_cluster_is_stored(place: Place) -> None:
    with closing(place.open(cluster_id="")) as store:
        assert store.identity == identity(1, "")
        store.commit([Admission("id")])
        assert store.identity == identity(1)
        store.commit([Admission("id")])
    with closing(place.open(cluster_id="")) as store:
        assert store.identity == identity(2)


@pytest.mark.parametrize("admission", [Admission("other"), Admission("")], ids=["another cluster id", "none"])
def test_an_admission_record_cannot_change_an_existing_cluster_id(place: Place, admission: Admission) -> None:
    problem = f"cluster id '{admission.cluster_id}' cannot take the place of 'id'"
    with closing(place.open()) as store, pytest.raises(ValueError, match=problem):
        store.commit([admission])


def test_a_used_directory_keeps_its_stored_cluster_id_over_the_configured_one(tmp_path: Path) -> None:
    with closing(open_log(tmp_path)) as log:
        log.commit([group(1)])
    with closing(open_log(tmp_path, cluster_id="other")) as log:
        assert log.identity == identity(2)
    with closing(open_log(tmp_path, cluster_id="")) as log:
        assert log.identity == identity(3)


@pytest.mark.parametrize("before", ["id", ""], ids=["founded otherwise", "made to join"])
def test_an_unused_directory_adopts_the_configured_cluster_id(tmp_path: Path, before: str) -> None:
    with closing(open_log(tmp_path, cluster_id=before)):
        pass
    with closing(open_log(tmp_path, cluster_id="other")) as log:
        assert log.identity == identity(2, "other")


def test_a_directory_waiting_to_join_is_refused_for_founding_a_cluster(tmp_path: Path) -> None:
    with closing(open_log(tmp_path, cluster_id="")) as log:
        log.commit([GroupRecord(1, "group 1", 0)])
    with pytest.raises(DataDirectoryError, match="waits to be admitted to a cluster"):
        open_log(tmp_path, cluster_id="other")
    with closing(open_log(tmp_path, cluster_id="")) as log:
        assert log.identity == identity(2, ""), "the refused start is not counted"


# -- groups


def test_stored_groups_survive_a_reopen_and_registering_a_group_again_keeps_its_entries(place: Place) -> None:
    joined = GroupRecord(2, "joined", founding=0)
    with closing(place.open()) as store:
        before = store.groups
        write_all(store, [LOG])
        store.commit([joined])
        store.commit([GroupRecord(2, "joined", founding=9), Write(2, entries(1, 1))])
        assert before == {}, "a value"
    expected = {1: group(1), 2: GroupRecord(2, "joined", founding=9)}
    with closing(place.open()) as store:
        assert store.groups == expected
        store.commit([group(1)])
        assert store.load(1).last_index() == 10, "recorded again, it has lost nothing"
        assert store.load(2).last_index() == 1


def test_log_store_keeps_only_a_tombstone_of_a_destroyed_group(place: Place) -> None:
    destroyed = GroupRecord(1, "group 1", founding=7, is_destroyed=True)
    never_here = GroupRecord(5, "group 5", founding=7, is_destroyed=True)
    with closing(place.open()) as store:
        write_all(store, [LOG, Write(2, entries(1, 3))])
        store.commit([Write(1, entries(11, 12, term=3)), destroyed, never_here])
    for _ in range(2):
        with closing(place.open()) as store:
            assert store.groups == {1: destroyed, 2: group(2), 5: never_here}
            assert list(contents(store)) == [2]
            with pytest.raises(ValueError, match="group 1 was destroyed"):
                store.load(1)
            store.commit([destroyed])


REFUSED: dict[str, tuple[list[Record], str]] = {
    "a destroyed group again": ([group(3)], "group 3 was destroyed: expected another id"),
    "a write to a destroyed group": ([Write(3, entries(1, 1))], "group 3 was destroyed"),
    "a write after the end": ([GroupRecord(1, "group 1", 7, True), Write(1, entries(11, 11, term=3))], "was destroyed"),
    "another name": ([GroupRecord(1, "other", 7)], "expected the same name and founding"),
    "other founders": ([GroupRecord(1, "group 1", 8)], "expected the same name and founding"),
    "founders that are no number": ([GroupRecord(9, "group 9", -1)], "expected a number in"),
}


@pytest.mark.parametrize(("records", "problem"), REFUSED.values(), ids=REFUSED)
def test_log_store_refuses_to_reuse_a_destroyed_group_or_change_a_groups_name_or_initial_members(
    place: Place, records: list[Record], problem: str
) -> None:
    with closing(place.open()) as store:
        write_all(store, [LOG])
        store.commit([GroupRecord(3, "group 3", 7, is_destroyed=True)])
        with pytest.raises(ValueError, match=problem):
            store.commit(records)
    assert reopened(place)[1][:2] == (1, 10)


def test_a_group_destroyed_in_a_failed_commit_keeps_all_its_data(place: Place) -> None:
    with closing(place.open()) as store:
        write_all(store, [LOG, Write(1, snapshot=snapshot(5, term=2), compact_to=3)])
        before = contents(store)
        with pytest.raises(ValueError, match="never recorded"):
            store.commit([GroupRecord(1, "group 1", 7, is_destroyed=True), Write(9, entries(1, 1))])
    assert reopened(place) == before


@pytest.mark.slow
def test_destroying_a_group_frees_the_memory_of_its_entries(place: Place) -> None:
    tracemalloc.start()
    try:
        with closing(place.open()) as store:
            write_all(store, [Write(id, [Entry(data=bytes(4 << 20), term=1, index=1)]) for id in range(1, 5)])
        with closing(place.open()) as store:
            for id in range(1, 5):
                store.commit([GroupRecord(id, f"group {id}", 7, is_destroyed=True)])
            left = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert left < 1 << 20


def test_opening_a_log_with_a_thousand_groups_takes_fewer_than_50_queries(tmp_path: Path) -> None:
    with closing(open_log(tmp_path)) as log:
        log.commit(
            [record for id in range(1000) for record in (group(id), Write(id, entries(1, 3), HardState(1, 0, 2)))]
        )
    queries: list[str] = []
    connect = sqlite3.connect

    def traced(*args: Any, **kwargs: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = connect(*args, **kwargs)
        connection.set_trace_callback(queries.append)
        return connection

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sqlite3, "connect", traced)
        log = open_log(tmp_path)
    with closing(log):
        assert len(queries) < 50
        assert {view(log.load(id))[:2] for id in range(1000)} == {(1, 3)}


# -- where the others are


def test_the_latest_nodes_record_survives_a_reopen(place: Place) -> None:
    with closing(place.open()) as store:
        assert store.nodes == ""
        store.commit([NodesRecord("1 a:1"), NodesRecord("1 a:1\n2 \u00fc:2")])
    with closing(place.open()) as store:
        assert store.nodes == "1 a:1\n2 \u00fc:2"


# -- values of other types than the declared ones, which compiled code does not take


@pytest.mark.parametrize("sequence", [tuple, deque])
@pytest.mark.parametrize("number", [int, float, numpy.uint64])
def test_log_store_accepts_tuples_or_deques_of_entries_and_float_or_numpy_integers(place, sequence, number):
    written = entries(1, 3)
    with closing(place.open()) as store:
        assert store.load(number(1)).last_index() == 0
        store.commit([GroupRecord(number(1), "g", 7)])
        store.commit([Write(number(1), sequence(written), HardState(1, 0, 3))])
        store.commit([Write(number(1), snapshot=snapshot(2), compact_to=number(2))])
    with closing(place.open()) as store:
        log = store.load(1)
        assert (log.first_index(), log.entries(3, 4, 1 << 20)) == (3, written[2:])
