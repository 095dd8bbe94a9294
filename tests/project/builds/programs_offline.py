"""Programs on data directories that no node runs on, and on a log store alone."""

from programs_host import ELSEWHERE, FOUNDERS, Lines, start_pair

from pyraft.disk.interface import Admission, GroupRecord, NodesRecord, Write
from pyraft.host import HostOptions, MemoryLog, backup, conversion, open_sqlite, recovery, survivors
from pyraft.host.log.migration import migrate
from raftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata

CLUSTER_ID = "ab" * 16


def write_a_directory():
    members = conversion.first_members(FOUNDERS, [1, 2])
    conversion.write_directory(
        "data", Lines(), members, cluster="c", cluster_id=CLUSTER_ID, group="g", node=1, index=5, term=2
    )


def convert(trial):
    members = trial.call(conversion.first_members, FOUNDERS, [1], [2], [3])
    names = {"cluster": "c", "cluster_id": CLUSTER_ID, "group": "g"}
    trial.call(conversion.write_directory, "one", Lines(), members, **names, node=1, index=5, term=2)
    options = HostOptions(cluster="c", node=1, founders=FOUNDERS, data_dir="two")
    trial.call(conversion.write_groups, options, {"g": (Lines(), [1, 2])}, cluster_id=CLUSTER_ID)
    return [survivors.compare([directory]) for directory in ("one", "two")]


def repair(trial):
    write_a_directory()
    trial.call(recovery.move, "data", {1: ELSEWHERE})
    choices = trial.call(survivors.compare, ["data"])
    recovered = trial.call(recovery.recover, "data", ["g"], new_id=3)
    return len(choices), recovered, "node 3" in trial.call(recovery.show, "data")


def readmit(trial):
    write_a_directory()
    try:
        trial.call(recovery.readmit, "data")
    except ValueError as error:
        return "is not refused as an old copy" in str(error)


def migrate_a_log(trial):
    write_a_directory()
    return trial.call(migrate, "data", "segments", "sqlite").groups


async def restore_backups(trial):
    pair = await start_pair()
    await backup.save(pair.group, "one.backup")
    await backup.save_all(pair.host, "all")
    place = {"cluster": "c", "node": 1, "founders": FOUNDERS}
    return [
        trial.call(backup.verify, "one.backup"),
        len(trial.call(backup.verify_all, "all")),
        trial.call(backup.restore, "one.backup", "one", **place),
        len(trial.call(backup.restore_all, "all", "two", **place)),
    ]


def commit_records(trial):
    log = MemoryLog(cluster="c", cluster_id="", node=1)
    snapshot = Snapshot(b"", SnapshotMetadata(ConfState((1,)), 1, 1))
    records = [
        trial.call(Admission, CLUSTER_ID),
        trial.call(NodesRecord, "nodes"),
        trial.call(GroupRecord, 1, "g", 7),
        trial.call(Write, 1, [Entry(term=1, index=2)], HardState(1, 1, 2), snapshot, 1),
    ]
    trial.call(log.commit, records)
    return trial.call(log.load, 1).last_index()


def open_a_log(trial):
    log = trial.call(open_sqlite, "data", cluster="c", cluster_id=CLUSTER_ID, node=1)
    log.close()
    return log.identity.node


PROGRAMS = (convert, repair, readmit, migrate_a_log, restore_backups, commit_records, open_a_log)
