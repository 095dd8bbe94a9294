"""Origin: how the map of slots notices that it was restored or recovered, and skips the versions that it has lost.

Clients and nodes take only a map with a higher version than theirs, and moves are numbered by versions. So from level 3
on the meta group serves nothing in a new history until its leader has logged `begin`, with a version from its clock.
The founders of a restored store cannot choose that version: each restores by itself, and all must write the same map.
"""

from __future__ import annotations

from collections.abc import Mapping
from time import time_ns
from typing import Final

from pyraft.host import Host, NotServedError
from pyraft.host.identity import cluster_id, founding_number

from .levels import SKIPS_NUMBERS
from .meta.cluster_map import ClusterMap
from .routes import META_NAME

_EARLIEST_CLOCK: Final = 10**15
_LATEST_CLOCK: Final = 8 * 10**15
"""The years 2001 and 2223, in microseconds. JSON holds the numbers between them exactly."""
_LEAST_SKIPPED: Final = 10**9
_MOST_ADDED: Final = 10**12


def must_begin(host: Host, found: ClusterMap) -> bool:
    """Return True if `found`, the map of the replica on `host`, may come from another history."""
    if found.level < SKIPS_NUMBERS or not host.founding_of(META_NAME):
        return False
    if found.origin:
        return found.origin != _origin(host)
    first = (found.meta.founders or found.meta.nodes) if found.meta is not None else ()
    in_map = {id: found.peers[id] for id in first if id in found.peers}
    # If neither list is that of the founders any more, the map skips versions once without need, which does no harm.
    return not (_is_founded_by(host, host.options.founders) or _is_founded_by(host, in_map))


def check_begun(host: Host, found: ClusterMap) -> None:
    """Raise NotServedError if `must_begin`."""
    if must_begin(host, found):
        raise NotServedError("the map of slots is about to skip the versions that it has lost", may_still_happen=False)


def begin_command(host: Host, found: ClusterMap) -> bytes:
    """Return the command that takes the map beyond all versions of another history."""
    version = clock = time_ns() // 1000
    if not max(found.version, _EARLIEST_CLOCK) < clock <= _LATEST_CLOCK:
        # This clock is wrong, or an earlier one was. It still tells two restores of one file apart.
        version = found.version + _LEAST_SKIPPED + clock % _MOST_ADDED
    return f"0 begin {_origin(host)} {version}".encode()


def _origin(host: Host) -> str:
    """Return a name that each restore or recovery of the meta group changes."""
    return f"{host.cluster_id}-{host.founding_of(META_NAME):x}"


def _is_founded_by(host: Host, founders: Mapping[int, str]) -> bool:
    """Return True if the cluster and its meta group are those that `founders` begin with empty directories."""
    cluster = cluster_id(host.options.cluster, founders)
    return cluster == host.cluster_id and founding_number(cluster, META_NAME, founders) == host.founding_of(META_NAME)
