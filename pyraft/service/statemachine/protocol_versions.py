"""The service's protocol versions, which the code calls levels. They are independent of application versions.

    1    what every release reads
    2    members log their programs; the digest is a fingerprint; a snapshot that changes the state is refused;
         a command that fails on every member is skipped; the store has further commands and limits
         (`pyraft.service.store.state`)
    3    tokens rise to the clock in each term (`pyraft.service.store.token_floor`); a command may return a result
         that its declared type only normalises

Any change to an entry, a logged result, a snapshot or the digest needs a new protocol version, which `Group.upgrade`
activates. A new cluster upgrades itself as soon as every initial member has announced the newest that it supports.
"""

from __future__ import annotations

from typing import Final

from pyraft.host import Group, Versions

LEVELS: Final = Versions(3, name="service.level", prefix=b"\xfflevel")


async def raise_at_founding(group: Group) -> bool:
    """In a new cluster, activate the highest protocol version that all members have announced.

    Call this only on an initial member that started with an empty directory. Return False while an initial member has
    not connected yet. Raises as `Group.propose`.
    """
    levels, versions = group.level_status(), group.version_status()
    assert levels is not None
    assert versions is not None
    if levels.current == levels.newest:
        return True
    if silent := levels.lacking(1):
        return any(versions.members[id] for id in silent)  # a release without protocol versions: the operator decides
    if (level := min(levels.members.values(), default=0)) > levels.current:
        await group.propose(LEVELS.request(level))
    return bool(levels.members)
