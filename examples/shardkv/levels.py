"""Levels: which commands a group knows, and what they result in. Only its log raises the level of a group.

    level   shard group                                 meta group
    1       clients can fill it up to 48 MiB            its members are the founders
    2       no limit; a slot may have more than 4 GiB   its members are in the map and can change; nodes can be replaced
    3       a nonce makes the number of a session       the map skips versions after a restore or a recovery (`origin`)

The library calls a level a version; here that word belongs to the map. A node of level 1 takes the request that raises
the level for an unknown command, and its state would differ from then on. So:

- The leader of a group raises it only when all members have announced it, and no change of members is under way.
- The meta group is first. Once the map has its members, no group gets a new member that has not reported the map's
  level. A shard group's leader that sees these members and that level also sees each change that began before.
"""

from __future__ import annotations

from typing import Final

from pyraft.host import Versions

LEVEL: Final = 3
"""The newest."""
CHANGES_NODES: Final = 2
SKIPS_NUMBERS: Final = 3
"""The first level with each feature."""
LEVELS: Final = Versions(newest=LEVEL, name="shardkv.level", prefix=b"\xfflevel")
