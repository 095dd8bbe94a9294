"""Conversion: the data directories of a new cluster that begins with a state from elsewhere."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import closing

from pyraft.host.base.sessions import Sessions
from pyraft.host.identity import founding_number, group_number
from pyraft.host.log.format_1 import CONVERSION_FILE, CONVERTED, is_converted
from pyraft.host.log.interface import GroupRecord, NodesRecord, Write
from pyraft.host.log.sqlite import open_sqlite
from pyraft.host.machine import FileStateMachine, StateMachine
from pyraft.host.membership import Goal, Members
from pyraft.host.net.nodes import table_replacing
from pyraft.host.replica.state import ReplicaState
from pyraft.host.snapshots.saved import SavedState
from pyraft.host.snapshots.store import snapshots_in
from pyraft.user_input import StrPath, as_path
from raftpb import ConfState, HardState

__all__ = ["CONVERSION_FILE", "CONVERTED", "first_members", "is_converted", "write_directory"]


def first_members(
    addresses: Mapping[int, str], voters: Collection[int], promote: Collection[int] = (), removed: Collection[int] = ()
) -> Members:
    """Return members for `write_directory`. Those in `addresses` that are no `voters` are learners; the first leader
    promotes those in `promote`. The ids in `removed` cannot be used again.
    """
    learners = frozenset(addresses).difference(voters)
    conf_state = ConfState(voters=sorted(voters), learners=sorted(learners))
    members = Members(conf_state, addresses, removed=frozenset(removed), version=1)
    goal = Goal(frozenset(voters).union(promote), learners.difference(promote))
    return members.with_goal(goal) if promote else members


def write_directory(
    directory: StrPath,
    machine: StateMachine | FileStateMachine,
    members: Members,
    *,
    cluster: str,
    cluster_id: str,
    group: str,
    node: int,
    index: int,
    term: int,
) -> None:
    """Make a new data directory for `node`, with a SQLite log that has one snapshot: `machine` at `index` and `term`.

    Call it for each member, with all other arguments equal. `cluster_id`: 32 hexadecimal digits that differ between
    conversions with different results. Raises DataDirectoryError, OSError, sqlite3.Error.
    """
    directory = as_path(directory, "directory")
    state = ReplicaState(machine)
    state.install_snapshot(SavedState(index, members, 0, 0, Sessions(), Sessions()))
    number = group_number(group)
    record = GroupRecord(number, group, founding_number(cluster_id, group, members.addresses))
    with (
        closing(open_sqlite(directory, cluster=cluster, cluster_id=cluster_id, node=node)) as log,
        closing(state.capture(term)) as captured,
    ):
        snapshot = captured.write(snapshots_in(directory), number)
        write = Write(number, hard_state=HardState(term, 0, index), snapshot=snapshot)
        log.commit([record, write, NodesRecord(table_replacing(cluster, members.addresses))])
