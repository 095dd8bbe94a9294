"""Levels: the formats of the service itself, apart from the versions of the application.

    1    what every release reads
    2    members log their programs; the digest is a fingerprint; a snapshot that changes the state is refused;
         a command that fails on every member is skipped; the parts have further commands and limits
         (`pyraft.service.parts.state`)

Whatever changes an entry, a logged result, a snapshot or the digest waits for a level. `Group.upgrade` raises it. A new
cluster does so itself, as soon as every founder has announced the newest.
"""

from __future__ import annotations

from typing import Final

from pyraft.host import Group, Versions

LEVELS: Final = Versions(2, name="service.level", prefix=b"\xfflevel")


async def raise_at_founding(group: Group) -> bool:
    """On a founder with an empty directory: put the newest level into force if all members have announced it. Return
    False while one has not connected yet. Raises as `Group.propose`.
    """
    levels, versions = group.level_status(), group.version_status()
    assert levels is not None
    assert versions is not None
    if levels.current == levels.newest:
        return True
    if lacking := levels.lacking(levels.newest):
        return any(versions.members[id] for id in lacking)  # it runs an older release, so the operator decides
    if levels.members:
        await group.propose(LEVELS.request(levels.newest))
    return bool(levels.members)
