"""A shardkv node in a process that is at its limit on threads."""

import asyncio

from thread_limit import NAMES_THE_LIMIT, no_new_threads

from examples.shardkv.map_file import MapFile
from examples.shardkv.meta.cluster_map import ClusterMap


def test_map_that_gets_no_thread_is_saved_at_the_next_attempt(tmp_path, caplog):
    async def scenario():
        file, found = MapFile(tmp_path / "map"), ClusterMap(version=3)
        with no_new_threads():
            await file.save(found)
        assert NAMES_THE_LIMIT in caplog.text
        await file.save(found)

    asyncio.run(scenario())
    assert MapFile(tmp_path / "map").load().version == 3
