"""A small snapshot, and its archive, for the tests of power loss and of damage."""

from pyraft.host.membership import Members
from pyraft.host.snapshots.archive import About, pack
from pyraft.host.snapshots.store import SnapshotStore
from raftpb import ConfState, SnapshotMetadata

GROUP = 7
MEMBERS = Members(ConfState((1, 2)))
FILES = {"empty": b"", "state": b"the state " * 100}


def finish(writer, index=5):
    return writer.finish(SnapshotMetadata(MEMBERS.conf_state, index, 1), MEMBERS, b"sessions", has_machine=True)


def begin(store):
    writer = store.begin(GROUP)
    for name, data in FILES.items():
        with writer.open(name) as file:
            file.write(data)
    return writer


def make(store, index=5):
    return finish(begin(store), index)


def in_memory(index=5):
    """Return a reader of the snapshot, as another node has it."""
    store = SnapshotStore()
    return store.open(GROUP, make(store, index))


def archive(group="a", index=5, cluster="old"):
    return b"".join(pack(in_memory(index), About(cluster, group)))


def assert_whole(store, snapshot, group=GROUP):
    with store.open(group, snapshot) as reader:
        assert {name: reader.read(name) for name in reader.names} == FILES
        assert reader.host() == b"sessions"
