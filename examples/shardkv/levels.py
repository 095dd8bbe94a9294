"""Levels: which commands a group knows, and what they result in. Only its log raises the level of a group.

    level   shard group                                 meta group
    1       clients can fill it up to 48 MiB            its members are the founders
    2       no limit; a slot may have more than 4 GiB   its members are in the map and can change; nodes can be replaced

The library calls a level a version; here that word belongs to the map. A node of level 1 takes the request that raises
the level for an unknown command, and its state would differ from then on. So:

- The leader of a group raises it only when all members have announced it, and no change of members is under way.
- The meta group is first. Once the map has its members, no group gets a new member that has not reported the level. A
  shard group's leader that sees these members in the map also sees each change that began before.
"""

from __future__ import annotations

from typing import Final

from pyraft.host import Versions

LEVEL: Final = 2
LEVELS: Final = Versions(newest=LEVEL, name="shardkv.level", prefix=b"\xfflevel")
