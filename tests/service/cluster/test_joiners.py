"""A node that starts with `join` promotes itself only until it has once been a voter. On real disks and ports."""

import asyncio
import logging
from dataclasses import replace

import pytest
from waiting import until

from pyraft.host import GroupOptions
from pyraft.processes import free_ports
from pyraft.service import Service, Settings

pytestmark = pytest.mark.slow


def with_two_nodes(folder, scenario):
    """Run `scenario(first, joiner)` with a running founder, and the settings of a second node."""
    one, two = (f"127.0.0.1:{port}" for port in free_ports(2))
    founder = Settings(data_dir=folder / "1", listen=one, tick_seconds=0.02, group=GroupOptions(catch_up_entries=0))

    async def main():
        async with asyncio.timeout(120), Service(settings=founder) as first:
            await first.kv.set("a", 1)
            await scenario(first.node, replace(founder, node=2, data_dir=folder / "2", listen=two, join=[one]))

    asyncio.run(main())


async def compact(node):
    await node.kv.set("a", 2)
    await node.group.snapshot()
    await until(lambda: node.group.driver.storage.first_index() > 1)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_demoted_joiner_stays_a_learner_after_a_restart(is_compacted, tmp_path, caplog):
    """Its directory then has no file of its own about that, and so equals one of 0.18."""
    caplog.set_level(logging.INFO, "pyraft.service")

    async def scenario(first, joiner):
        async with Service(settings=joiner) as second:
            await until(lambda: "this node is a voter" in caplog.text)
            await first.group.change(learners={2: ""})
            await second.kv.get("a")
            if is_compacted:
                await compact(second.node)
        assert not (joiner.data_dir / "joining").exists()
        async with Service(settings=joiner) as second:
            await until(lambda: "stays a learner" in caplog.text or "does not promote itself" in caplog.text)
            await second.kv.set("a", 3)
        assert first.group.members.learners == {2}

    with_two_nodes(tmp_path, scenario)


@pytest.mark.parametrize("directory", ["from a snapshot", "of 0.18"])
def test_a_joiner_that_was_stopped_as_a_learner_becomes_a_voter_at_its_next_start(directory, tmp_path):
    async def scenario(first, joiner):
        if directory == "from a snapshot":
            await compact(first)
        async with Service(settings=replace(joiner, accept_joiners=False)) as second:
            await until(lambda: second.node.group.members.learners == {2})
            await second.kv.get("a")
        if directory == "of 0.18":
            (joiner.data_dir / "joining").unlink()
        async with Service(settings=joiner):
            await until(lambda: first.group.members.voters == {1, 2} and not (joiner.data_dir / "joining").exists())

    with_two_nodes(tmp_path, scenario)
