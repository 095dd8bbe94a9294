"""The states in which an operator finds a cluster."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from pyraft.host import HostError

LAYOUTS = {
    "three": {"orders": [1, 2, 3]},
    "five": {"orders": [1, 2, 3, 4, 5]},
    "equal groups": {"orders": [1, 2, 3, 4, 5], "users": [1, 2, 3, 4, 5]},
    "different groups": {"orders": [1, 2, 3], "users": [1, 4, 5]},
    "nested groups": {"orders": [1, 2, 3, 4, 5], "users": [1, 2, 3]},
}


def can_spare(cluster, id):
    """Return True if each group keeps a quorum without node `id`, whatever its members believe to be the voters."""
    for name in cluster.layout:
        left = {*cluster.running()} - cluster.isolated - {id}
        for members in (cluster.group(one, name).members for one in cluster.connected(name)):
            halves = (
                members.conf_state.voters,
                members.conf_state.voters_outgoing,
                members.goal and members.goal.voters,
            )
            if any(2 * len(left & {*half}) <= len(half) for half in halves if half):
                return False
    return True


async def lagging_node(cluster, name):
    """A node misses some writes, or so many that it needs a snapshot."""
    random = cluster.random
    id = random.choice(cluster.connected(name))
    if not can_spare(cluster, id):
        return False
    random.choice([cluster.kill, cluster.isolate])(id)
    for one in cluster.layout:
        await cluster.write(one, random.choice([1, 4, 30]))
    return True


async def former_leader(cluster, name):
    """A leader is cut off, and appends more entries than the others acknowledge without it."""
    id = await cluster.leader(name)
    if not can_spare(cluster, id):
        return False
    await cluster.begin_write(id, name)  # it has a session then
    cluster.isolate(id)
    for _ in range(cluster.random.randint(3, 15)):
        cluster.begin_write(id, name)
        await asyncio.sleep(0.02)
    await cluster.write(name, cluster.random.randint(1, 4))
    if cluster.random.random() < 0.5:
        cluster.kill(id)
    return True


async def change_under_way(cluster, name):
    """Voters are added, removed or replaced; the change has got to a drawn point. New nodes may not run yet."""
    random = cluster.random
    id = await cluster.leader(name)
    group = cluster.group(id, name)
    voters = sorted(group.members.voters)
    adds, removes = random.choice([(1, 0), (0, 1), (1, 1), (1, 1), (2, 2)])
    new = [cluster.add_node([name]) for _ in range(adds)]
    if random.random() < 0.8:
        await cluster.start(*new)
    change = group.change(
        add={one: cluster.nodes[one].address for one in new}, remove=random.sample(voters, removes), wait=False
    )
    try:
        await cluster.call(id, change)
    except HostError:  # it would leave no quorum
        return False
    version = group.members.version + random.randint(0, 3)
    with suppress(TimeoutError):
        async with asyncio.timeout(2):
            while group.members.version < version:
                cluster.begin_write(id, name)
                await asyncio.sleep(0.02)
    return True


async def draw(cluster):
    """Found a cluster, and let things happen to it; return their names. Writes are under way at the end."""
    random = cluster.random
    layout = random.choice(sorted(LAYOUTS))
    await cluster.found(LAYOUTS[layout])
    names, happened = sorted(cluster.layout), [layout]
    await cluster.write(random.choice(names), random.choice([1, 1, 30]))
    episodes = random.choices([lagging_node, former_leader], k=random.randint(1, 2))
    for episode in episodes[: random.choice([0, 2, 2, 2])] + [change_under_way] * (random.random() < 0.5):
        if await episode(cluster, random.choice(names)):
            happened.append(episode.__name__)
    for name in names * 2:
        cluster.begin_write(random.choice(cluster.serving(name)), name)
        await asyncio.sleep(random.uniform(0, 0.015))
    return happened
